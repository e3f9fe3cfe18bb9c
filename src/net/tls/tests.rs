//! Tests of issuing, loading and serving certificates.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;

use super::*;

const DAY_MS: u64 = SECONDS_A_DAY * 1000;
const NOW_MS: u64 = 1_800_000_000_000;

fn issue(authority: &ClusterAuthority, name: &str, role: Role) -> IssuedCertificate {
    authority.issue(name, role, &[], 10, NOW_MS).unwrap()
}

#[test]
fn an_identity_reports_its_subject_and_expiry() {
    let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let node = issue(&authority, "n1", Role::Node);
    let identity =
        Identity::from_pem(authority.certificate_pem(), &node.certificate_pem, &node.key_pem, NOW_MS).unwrap();
    assert_eq!(identity.bearer(), &PeerIdentity::Node("n1".to_owned()));
    assert_eq!(identity.cluster(), "shop");
    assert_eq!(identity.days_left(NOW_MS), 10);
    assert_eq!(identity.days_left(NOW_MS + 11 * DAY_MS), -1);
    let client = issue(&authority, "ops", Role::Client);
    let identity =
        Identity::from_pem(authority.certificate_pem(), &client.certificate_pem, &client.key_pem, NOW_MS).unwrap();
    assert_eq!(identity.bearer(), &PeerIdentity::Client("ops".to_owned()));
    resp_server_config(&identity, true).unwrap();
}

#[test]
fn days_left_is_limited_by_the_issuing_authority() {
    let [short, long] = [5, 100].map(|days| ClusterAuthority::create("shop", days, NOW_MS).unwrap());
    let both = format!("{}{}", short.certificate_pem(), long.certificate_pem());
    for (issuer, expected) in [(&short, (5, true)), (&long, (10, false))] {
        let node = issue(issuer, "n1", Role::Node);
        let identity = Identity::from_pem(&both, &node.certificate_pem, &node.key_pem, NOW_MS).unwrap();
        assert_eq!((identity.days_left(NOW_MS), identity.outlives_authority()), expected);
    }
}

#[test]
fn a_renewal_reaches_all_clones_and_a_wrong_one_changes_nothing() {
    let mut authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let load = |authority: &ClusterAuthority, name: &str, role: Role, days: u32| {
        let issued = authority.issue(name, role, &[], days, NOW_MS).unwrap();
        Identity::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem, NOW_MS).unwrap()
    };
    let [first, stolen, renewed] = [10, 20, 30].map(|days| load(&authority, "n1", Role::Node, days));
    let identity = first.refusing(&[stolen.fingerprint()]).unwrap();
    let (clone, before) = (identity.clone().with_layout(7), identity.fingerprint());
    let mut wrong = vec![stolen, load(&authority, "n2", Role::Node, 30), load(&authority, "n1", Role::Client, 30)];
    authority.cluster = "stage".to_owned();
    wrong.push(load(&authority, "n1", Role::Node, 30));
    for wrong in &wrong {
        assert!(identity.renew(wrong).is_err(), "{wrong:?}");
        assert_eq!(clone.fingerprint(), before);
    }
    identity.renew(&renewed).unwrap();
    assert_eq!((clone.fingerprint(), clone.days_left(NOW_MS)), (renewed.fingerprint(), 30));
}

#[test]
fn a_reloaded_authority_issues_certificates_that_the_original_trusts() {
    let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let again = ClusterAuthority::from_pem(authority.certificate_pem(), &authority.key_pem()).unwrap();
    assert_eq!(again.cluster(), "shop");
    let node = again.issue("n1", Role::Node, &["localhost".into(), "::1".into()], 10, NOW_MS).unwrap();
    Identity::from_pem(authority.certificate_pem(), &node.certificate_pem, &node.key_pem, NOW_MS).unwrap();
}

#[test]
fn each_invalid_input_has_its_own_error() {
    let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let other = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let (n1, n2) = (issue(&authority, "n1", Role::Node), issue(&authority, "n2", Role::Node));
    let ca = authority.certificate_pem();
    let wrong = |ca: &str, certificate: &str, key: &str, at_ms: u64| {
        Identity::from_pem(ca, certificate, key, at_ms).unwrap_err()
    };
    let (certificate, key) = (&n1.certificate_pem, &n1.key_pem);
    assert!(matches!(wrong(ca, certificate, &n2.key_pem, NOW_MS), TlsError::KeyMismatch { .. }));
    assert!(matches!(wrong(other.certificate_pem(), certificate, key, NOW_MS), TlsError::ForeignAuthority { .. }));
    assert!(matches!(wrong(ca, certificate, key, NOW_MS + 15 * DAY_MS), TlsError::Expired { days: 5, .. }));
    assert!(matches!(wrong(ca, certificate, key, NOW_MS - 3 * DAY_MS), TlsError::NotValidYet { .. }));
    assert!(matches!(wrong(ca, key, certificate, NOW_MS), TlsError::NotPem { what: "certificate", .. }));
    assert!(matches!(wrong(ca, certificate, "rubbish", NOW_MS), TlsError::NotPem { what: "private key", .. }));
    assert!(matches!(wrong(certificate, certificate, key, NOW_MS), TlsError::NotAuthority { .. }));
    assert!(matches!(wrong(ca, ca, &authority.key_pem(), NOW_MS), TlsError::NoBearer { .. }));
    let missing = Path::new("/no/such/file.pem");
    assert!(matches!(Identity::load(missing, missing, missing, NOW_MS).unwrap_err(), TlsError::Unreadable { .. }));
    assert!(ClusterAuthority::from_pem(ca, &other.key_pem()).is_err());
}

#[test]
fn invalid_or_ambiguous_names_are_refused() {
    let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    for name in ["", "a.b", "-a", "a_", "n\u{e4}me", &"x".repeat(64)] {
        assert!(matches!(authority.issue(name, Role::Node, &[], 1, NOW_MS), Err(TlsError::BadName { .. })));
    }
    for host in ["n2.node.shop.tidewater", "N2.Node.Shop.Tidewater", "*.tidewater", "", "a b"] {
        let hosts = [host.to_owned()];
        assert!(matches!(authority.issue("n1", Role::Node, &hosts, 1, NOW_MS), Err(TlsError::BadHost { .. })));
    }
    assert!(matches!(authority.issue("n1", Role::Node, &[], 0, NOW_MS), Err(TlsError::BadValidity { days: 0 })));
    assert!(ClusterAuthority::create("two.labels", 1, NOW_MS).is_err());
}

#[test]
fn a_certificate_of_another_cluster_under_one_authority_is_not_ours() {
    let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let mut twin = ClusterAuthority::from_pem(authority.certificate_pem(), &authority.key_pem()).unwrap();
    twin.cluster = "stage".to_owned();
    let ours = issue(&authority, "n1", Role::Node);
    let theirs = issue(&twin, "n1", Role::Node);
    let ca = authority.certificate_pem();
    let identity = Identity::from_pem(ca, &ours.certificate_pem, &ours.key_pem, NOW_MS).unwrap();
    let other = Identity::from_pem(ca, &theirs.certificate_pem, &theirs.key_pem, NOW_MS).unwrap();
    assert!(identity.identify(&identity.credentials().certified.cert[0]).is_ok());
    assert!(identity.identify(&other.credentials().certified.cert[0]).is_err());
}

#[tokio::test]
async fn the_resp_acceptor_requires_a_client_certificate_only_if_asked() {
    use rustls::ClientConfig;
    use tokio::io::AsyncReadExt;

    // rustls checks against the machine's clock, so these certificates are valid for a century.
    let authority = ClusterAuthority::create("shop", 36_500, 1_000_000_000_000).unwrap();
    let issued = authority.issue("n1", Role::Node, &["localhost".to_owned()], 36_500, 1_000_000_000_000).unwrap();
    let identity =
        Identity::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem, NOW_MS).unwrap();
    for (required, shown) in [(false, false), (true, true), (true, false)] {
        let acceptor = resp_server_config(&identity, required).unwrap();
        let builder = ClientConfig::builder_with_provider(identity.provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(identity.credentials().roots);
        let config = match shown {
            true => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.credentials().certified)))
            }
            false => builder.with_no_client_auth(),
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let far = listener.accept().await.unwrap().0;
        let serve = async move {
            let mut stream = acceptor.accept(far).await?;
            tokio::io::AsyncWriteExt::write_all(&mut stream, b"+PONG").await?;
            tokio::io::AsyncWriteExt::shutdown(&mut stream).await
        };
        let ask = async move {
            let name = ServerName::try_from("localhost").unwrap();
            let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
            let mut received = Vec::new();
            connector.connect(name, near).await?.read_to_end(&mut received).await?;
            io::Result::Ok(received)
        };
        let (served, received) = tokio::join!(serve, ask);
        if required && !shown {
            assert!(served.is_err() && received.is_err(), "a client without a certificate is refused");
        } else {
            served.unwrap();
            assert_eq!(received.unwrap(), b"+PONG");
        }
    }
}

#[test]
fn key_files_are_private_and_never_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("key.pem");
    write_key(&path, "secret").unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(matches!(write_key(&path, "other"), Err(TlsError::Exists { .. })));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "secret");
}
