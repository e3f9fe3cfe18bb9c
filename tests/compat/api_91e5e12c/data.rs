//! The public items of `tidewater::data` that commit 91e5e12c has and commit 6b03212 lacks.

mod mutation {
    use tidewater::data::mutation::Delta;
    use tidewater::data::row::Generation;
    signatures! {
        Delta::shares_generation(&Delta) -> bool;
        Delta::generation(&Delta) -> Option<Generation>;
    }
}

mod object {
    use tidewater::data::id::Dot;
    use tidewater::data::object::Object;
    use tidewater::data::row::Generation;
    signatures! {
        Object::endless_generation(&Object) -> Option<Generation>;
        Object::generation_of(&Object, Option<&[u8]>, Dot) -> Option<Generation>;
    }
}

mod path {
    use tidewater::data::path::Path;
    use tidewater::data::row::Generation;
    signatures! {
        Path::generation(&Path) -> Option<Generation>;
    }
}

mod terms {
    use tidewater::data::terms::Proof;
    signatures! {
        Proof::policy_prefix(&Proof) -> Option<&[u8]>;
    }
}
