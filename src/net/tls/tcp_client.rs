//! The client side of TLS over TCP, with which one node reaches another's HTTP port.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Identity;

impl Identity {
    /// Performs a handshake on `stream`, and fails unless the server is the node `name` of this cluster.
    pub(crate) async fn connect_to_node(&self, stream: TcpStream, name: &str) -> io::Result<TlsStream<TcpStream>> {
        let config = rustls::ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_root_certificates(self.credentials().roots)
            .with_no_client_auth();
        let name = ServerName::try_from(self.server_name(name).map_err(io::Error::other)?).map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.ok_or_else(|| io::Error::other("the node sent no certificate"))?;
        self.identify(certificate).map_err(io::Error::other)?;
        Ok(stream)
    }
}
