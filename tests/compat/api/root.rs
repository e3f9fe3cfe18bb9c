//! The re-exports of the crate root at commit 20b9660.

use tidewater::{Client, ClientError, ClientOptions, client};

signatures! {
    std::convert::identity(client::Client) -> Client;
    std::convert::identity(client::ClientError) -> ClientError;
    std::convert::identity(client::ClientOptions) -> ClientOptions;
}
