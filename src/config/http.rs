//! Reads the settings of the HTTP API.

use super::kinds::{host_names, switch, time_ms};
use super::reader::{Reader, Section};
use crate::api::http::ApiSettings;
use crate::host::options::NodeConfig;

pub(super) fn read<'a>(reader: &mut Reader<'a>, http: &Section<'a>) -> ApiSettings {
    ApiSettings {
        data_api: reader.or(http, "data_api", switch(), false),
        tls: reader.or(http, "tls", switch(), false),
        protect_status: reader.or(http, "protect_status", switch(), false),
        hosts: reader.or(http, "hosts", host_names(), Vec::new()),
        idle_timeout_ms: reader.or(http, "idle_timeout", time_ms(1_000, 3_600_000), 5_000),
    }
}

/// Returns `http.data_api` or else `http.protect_status` if that setting is on and the HTTP address is not loopback.
fn exposed_login(config: &NodeConfig, api: &ApiSettings) -> Option<&'static str> {
    let setting = api.data_api.then_some("http.data_api").or(api.protect_status.then_some("http.protect_status"));
    setting.filter(|_| !config.http.listen.ip().to_canonical().is_loopback())
}

/// Refuses to serve data to other machines without a password.
pub(super) fn check(reader: &mut Reader, config: &NodeConfig, api: &ApiSettings) {
    if let Some(setting) = exposed_login(config, api).filter(|_| config.resp.passwords.is_empty()) {
        let listen = config.http.listen;
        let message = format!(
            "{listen} can be reached from other machines and asks for no password: set resp.passwords, or set \
             http.listen to 127.0.0.1"
        );
        reader.fault(setting, message);
    }
}

pub(super) fn warning(config: &NodeConfig, api: &ApiSettings) -> Option<String> {
    let setting = exposed_login(config, api).filter(|_| !api.tls)?;
    Some(format!("with {setting}, passwords are sent unencrypted: set http.tls = true, or keep the network private"))
}
