//! Former names of public methods, kept so that programs written against earlier releases still compile.

use crate::data::id::Dot;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::path::Path;
use crate::data::row::Generation;

impl Delta {
    #[doc(hidden)]
    #[deprecated = "renamed to `generation`"]
    pub fn life(&self) -> Option<Generation> {
        self.generation()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `shares_generation`"]
    pub fn shares_life(&self) -> bool {
        self.shares_generation()
    }
}

impl Object {
    #[doc(hidden)]
    #[deprecated = "renamed to `endless_generation`"]
    pub fn endless_life(&self) -> Option<Generation> {
        self.endless_generation()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `generation_of`"]
    pub fn life_of(&self, field: Option<&[u8]>, tally: Dot) -> Option<Generation> {
        self.generation_of(field, tally)
    }
}

impl Path {
    #[doc(hidden)]
    #[deprecated = "renamed to `generation`"]
    pub fn life(&self) -> Option<Generation> {
        self.generation()
    }
}
