//! The public items of `tidewater::client` that commit 91e5e12c has and commit 6b03212 lacks.

mod root {
    use tidewater::client::Client;
    use tidewater::data::consistency::Level;
    signatures! {
        Client::fallback(&Client, Option<Level>) -> Client;
    }
}
