//! The byte stream under a RESP connection: TCP, with or without TLS.

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tokio_rustls::{TlsConnector, rustls};

/// The advice for a server that fails to complete a TLS handshake.
pub(crate) const TRY_PLAIN: &str = "if the server does not use TLS, use resp://";

/// Builds a TLS client that trusts `ca.crt` in `dir`. It presents `client.crt` and `client.key` if they exist.
pub(crate) fn load_tls(dir: &Path) -> Result<TlsConnector, String> {
    let [authority, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(|name| dir.join(name));
    let mut roots = RootCertStore::empty();
    for root in certificates(&authority)? {
        roots.add(root).map_err(|error| format!("{}: {error}", authority.display()))?;
    }
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let config = if certificate.exists() || key.exists() {
        // The parser's error may quote the file, so it is not shown.
        let secret = PrivateKeyDer::from_pem_slice(&read(&key)?)
            .map_err(|_| format!("{}: not a private key in PEM format", key.display()))?;
        builder
            .with_client_auth_cert(certificates(&certificate)?, secret)
            .map_err(|error| format!("{} with {}: {error}", certificate.display(), key.display()))?
    } else {
        builder.with_no_client_auth()
    };
    Ok(TlsConnector::from(Arc::new(config)))
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read(path)?;
    let parsed: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    parsed
        .ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| format!("{}: not a certificate in PEM format", path.display()))
}

pub(super) enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Transport {
    /// Connects to `host:port`. With `tls`, the server's certificate must cover the host.
    pub async fn connect(address: &str, tls: Option<&TlsConnector>) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Self::Plain(socket)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = tls.connect(name, socket).await.map_err(|error| {
            let advice = match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    "the server's certificate must come from ca.crt in --tls-dir and cover this host"
                }
                _ => TRY_PLAIN,
            };
            io::Error::other(format!("the TLS handshake failed: {error}; {advice}"))
        })?;
        Ok(Self::Tls(Box::new(stream)))
    }

    /// Returns true if the server has closed the socket or sent bytes. The stream is then unusable.
    pub fn is_broken(&self) -> bool {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
        };
        !socket.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.write_all(bytes).await,
            Self::Tls(stream) => {
                stream.write_all(bytes).await?;
                stream.flush().await
            }
        }
    }

    /// Appends the next bytes to `input` and returns their number, which is 0 at the end of the stream. Meanwhile, it
    /// moves bytes from `out` to the stream. Cancelling the call loses no data.
    pub async fn receive(&mut self, input: &mut BytesMut, out: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => read_while_writing(socket, input, out).await,
            Self::Tls(stream) => read_while_writing(&mut **stream, input, out).await,
        }
    }
}

async fn read_while_writing<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    input: &mut BytesMut,
    out: &mut Vec<u8>,
) -> io::Result<usize> {
    poll_fn(|context| -> Poll<io::Result<usize>> {
        while !out.is_empty() {
            match Pin::new(&mut *stream).poll_write(context, out.as_slice()) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => drop(out.drain(..written)),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        // TLS keeps the records that the socket did not accept until it is flushed.
        if let Poll::Ready(Err(error)) = Pin::new(&mut *stream).poll_flush(context) {
            return Poll::Ready(Err(error));
        }
        let reading = pin!(AsyncReadExt::read_buf(&mut *stream, &mut *input));
        reading.poll(context)
    })
    .await
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::server::WebPkiClientVerifier;

    use super::*;
    use crate::target::wire::tests::scripted;
    use crate::target::wire::{Login, Wire};

    /// Returns a `--tls-dir` in which one self-signed certificate has every role.
    fn tls_dir() -> TempDir {
        let dir = tempfile::tempdir().expect("a folder");
        let issued = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
        let (certificate, key) = (issued.cert.pem(), issued.signing_key.serialize_pem());
        for (name, pem) in [("ca.crt", &certificate), ("client.crt", &certificate), ("client.key", &key)] {
            std::fs::write(dir.path().join(name), pem).expect("written");
        }
        dir
    }

    /// Starts a server that demands a client certificate, and replies `OK` to each command of one connection.
    async fn serve_tls(dir: &Path) -> String {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain = certificates(&dir.join("ca.crt")).expect("a certificate");
        let key = PrivateKeyDer::from_pem_slice(&read(&dir.join("client.key")).expect("a file")).expect("a key");
        let mut roots = RootCertStore::empty();
        roots.add(chain[0].clone()).expect("a root");
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(verifier.build().expect("a verifier"))
            .with_single_cert(chain, key)
            .expect("a matching key");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move {
            let (socket, _) = listener.accept().await.expect("a connection");
            let Ok(mut stream) = TlsAcceptor::from(Arc::new(config)).accept(socket).await else { return };
            let mut bytes = [0; 200];
            while stream.read(&mut bytes).await.is_ok_and(|length| length > 0) {
                stream.write_all(b"+OK\r\n").await.expect("a reader");
            }
        });
        address
    }

    async fn ping(address: &str, dir: Option<&Path>) -> io::Result<Result<String, String>> {
        let login = Login { user: Some("ada".into()), tls: dir.map(|dir| load_tls(dir).expect("certificates")) };
        let mut wire = Wire::open_as(address, &login).await?;
        wire.ask_text(&[b"PING"]).await
    }

    #[tokio::test]
    async fn a_user_logs_in_over_tls_with_a_client_certificate() {
        let dir = tls_dir();
        let address = serve_tls(dir.path()).await;
        assert_eq!(ping(&address, Some(dir.path())).await.expect("a reply"), Ok("OK".to_owned()));
    }

    #[tokio::test]
    async fn a_wrong_scheme_or_authority_is_named() {
        let (dir, other) = (tls_dir(), tls_dir());
        for (address, client, advice) in [
            (serve_tls(dir.path()).await, None, "use rediss://"),
            (serve_tls(dir.path()).await, Some(other.path()), "must come from ca.crt"),
            (scripted(&[&["-ERR unknown command\r\n"]]).await.0, Some(dir.path()), "use resp://"),
        ] {
            let error = ping(&address, client).await.expect_err(advice).to_string();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn only_the_authority_is_required_and_a_bad_file_is_named() {
        let dir = tls_dir();
        let error = || load_tls(dir.path()).err().unwrap_or_default();
        std::fs::remove_file(dir.path().join("client.key")).expect("removed");
        assert!(error().contains("client.key"), "{}", error());
        std::fs::remove_file(dir.path().join("client.crt")).expect("removed");
        assert_eq!(error(), "");
        std::fs::write(dir.path().join("ca.crt"), "hello").expect("written");
        assert!(error().contains("ca.crt: not a certificate"), "{}", error());
    }
}
