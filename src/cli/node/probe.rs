//! `tidewater node --probe`: a health check for containers that needs no HTTP client in the image.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cli::{CliError, print};
use crate::devcluster::process::ReadyFile;
use crate::host::options::NodeConfig;

/// Time limit for the whole request. It is below the image's `HEALTHCHECK --timeout`, so that the reason is printed.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of response bytes to read.
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

/// Succeeds if the node with these settings runs on this machine and its `/ready` responds with 200.
pub(super) async fn run(config: &NodeConfig) -> Result<ExitCode, CliError> {
    let name = &config.name;
    // The PID file shows that this node is running, and not just some process on the same port.
    let process = ReadyFile::read(&config.data).ok_or_else(|| CliError::failed(format!("{name} is not open")))?;
    let address = local_address(config.http.listen);
    let problem = match tokio::time::timeout(TIMEOUT, get_ready(address)).await {
        Ok(Ok(response)) if response.split(' ').nth(1) == Some("200") => {
            print(&format!("{name} is open (pid {})\n", process.pid))?;
            return Ok(ExitCode::SUCCESS);
        }
        Ok(Ok(response)) => response.split_once("\r\n\r\n").map_or("no HTTP response", |(_, body)| body.trim()).into(),
        Ok(Err(error)) => format!("cannot query {address}: {error}"),
        Err(_) => format!("no response from {address} within {} ms", TIMEOUT.as_millis()),
    };
    Err(CliError::failed(format!("{name} is running (pid {}) but not ready: {problem}", process.pid)))
}

/// Returns the address at which this machine reaches a listener: loopback if it listens on all interfaces.
fn local_address(mut listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() {
        listen.set_ip(if listen.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    listen
}

/// Requests `/ready` and returns the raw response.
async fn get_ready(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET /ready HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_is_probed_on_loopback() {
        for (listen, probed) in [("0.0.0.0:1", "127.0.0.1:1"), ("[::]:1", "[::1]:1"), ("127.0.0.2:1", "127.0.0.2:1")] {
            assert_eq!(local_address(listen.parse().unwrap()).to_string(), probed);
        }
    }
}
