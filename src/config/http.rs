//! Reads the settings of the HTTP API.

use super::kinds::{host_names, switch};
use super::reader::{Reader, Section};
use crate::api::http::ApiSettings;
use crate::host::options::NodeConfig;

pub(super) fn read<'a>(reader: &mut Reader<'a>, http: &Section<'a>) -> ApiSettings {
    ApiSettings {
        data_api: reader.or(http, "data_api", switch(), false),
        tls: reader.or(http, "tls", switch(), false),
        hosts: reader.or(http, "hosts", host_names(), Vec::new()),
    }
}

/// Returns true if other machines can reach the routes for data.
fn is_exposed(config: &NodeConfig, api: &ApiSettings) -> bool {
    api.data_api && !config.http.listen.ip().to_canonical().is_loopback()
}

/// Refuses to serve data to other machines without a password.
pub(super) fn check(reader: &mut Reader, config: &NodeConfig, api: &ApiSettings) {
    if is_exposed(config, api) && config.resp.passwords.is_empty() {
        let listen = config.http.listen;
        let message = format!(
            "{listen} can be reached from other machines and asks for no password: set resp.passwords, or set \
             http.listen to 127.0.0.1"
        );
        reader.fault("http.data_api", message);
    }
}

pub(super) fn warning(config: &NodeConfig, api: &ApiSettings) -> Option<String> {
    let text = "http.data_api sends passwords and data unencrypted: set http.tls = true, or keep the network private";
    (is_exposed(config, api) && !api.tls).then(|| text.to_owned())
}
