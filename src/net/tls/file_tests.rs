//! Tests of certificate and key files as editors, shells and other issuers write them.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::*;
use crate::net::secret::tests::{assert_hidden, saved_forms};

const NOW_MS: u64 = 1_800_000_000_000;

fn authority_and_node() -> (ClusterAuthority, IssuedCertificate) {
    let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
    let node = authority.issue("n1", Role::Node, &[], 10, NOW_MS).unwrap();
    (authority, node)
}

fn pem_forms(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let pasted = [
        ("flattened", pem.replace('\n', " ")),
        ("joined", pem.replace('\n', "")),
        ("indented", format!("  {}", pem.replace('\n', " \n  "))),
        ("JSON string", format!("{pem:?}")),
        ("attributes", format!("Bag Attributes\n  friendlyName: n1\n{pem}")),
    ];
    saved_forms(pem).into_iter().chain(pasted.map(|(form, text)| (form, text.into_bytes()))).collect()
}

#[test]
fn every_file_loads_in_every_ordinary_form() {
    let ((authority, node), folder) = (authority_and_node(), tempfile::tempdir().unwrap());
    let forms =
        [authority.certificate_pem(), &authority.key_pem(), &node.certificate_pem, &node.key_pem].map(pem_forms);
    let paths = ["ca.crt", "ca.key", "n1.crt", "n1.key"].map(|name| folder.path().join(name));
    for (at, (form, _)) in forms[0].iter().enumerate() {
        paths.iter().zip(&forms).for_each(|(path, forms)| std::fs::write(path, &forms[at].1).unwrap());
        assert_eq!(Identity::load(&paths[0], &paths[2], &paths[3], NOW_MS).expect(form).days_left(NOW_MS), 10);
        let loaded = ClusterAuthority::load(&paths[0], &paths[1]).expect(form);
        assert_eq!(loaded.certificate_pem(), authority.certificate_pem(), "{form}");
        assert!(authority.is_in(&paths[0]).expect(form) && !authority.is_in(&paths[2]).expect(form), "{form}");
    }
}

#[test]
fn a_bundle_trusts_each_authority_that_is_not_commented_out() {
    let ((authority, node), (other, _)) = (authority_and_node(), authority_and_node());
    for (between, is_trusted) in [("", true), ("\n\u{feff}", true), ("\n#", false), ("\nold: ", false)] {
        let both = [other.certificate_pem().trim(), between, authority.certificate_pem()].concat();
        let loaded = Identity::from_pem(&both, &node.certificate_pem, &node.key_pem, NOW_MS);
        assert_eq!(loaded.is_ok(), is_trusted, "{between:?}");
    }
}

#[test]
fn an_authority_does_not_hand_out_a_key_from_its_certificate_file() {
    let (authority, _) = authority_and_node();
    let combined = authority.key_pem() + authority.certificate_pem();
    assert_eq!(
        ClusterAuthority::from_pem(&combined, &combined).unwrap().certificate_pem(),
        authority.certificate_pem()
    );
}

#[test]
fn a_refused_key_has_a_cause_and_no_error_shows_a_part_of_it() {
    let (authority, IssuedCertificate { certificate_pem, key_pem: key }) = authority_and_node();
    let load = |root: &str, key: &str| Identity::from_pem(root, &certificate_pem, key, NOW_MS).err();
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let mut damaged = Vec::new();
    for (text, cause) in [
        (key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "passphrase"),
        (key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n", 1), "passphrase"),
        (format!("\n{}", &key[..100]), "line 2 has no END"),
        (key.replacen('\n', "\n!", 1), "line 1 is not valid base64"),
        (BASE64_STANDARD.encode(&key), "base64 -d"),
        (body.clone(), "no line starts"),
    ] {
        let error = load(authority.certificate_pem(), &text).expect(cause).to_string();
        assert!(error.contains(cause), "wanted: {cause}\ngot: {error}");
        damaged.push(text);
    }
    let flat = key.replace('\n', " ");
    damaged.extend((0..flat.len()).map(|at| [&flat[..at], &flat[at + 1..]].concat()));
    for text in damaged {
        let as_authority = ClusterAuthority::from_pem(authority.certificate_pem(), &text).err();
        assert_hidden(
            &body,
            &format!("{:?}", [load(authority.certificate_pem(), &text), load(&text, &key), as_authority]),
        );
    }
}

/// Returns a certificate that expires in `days`, and its issuing half. Only `n1` is not an authority.
fn link(name: &str, days: u64, parent: Option<&Issuer<'static, KeyPair>>) -> (String, Issuer<'static, KeyPair>) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([format!("{name}.node.shop.tidewater")]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.distinguished_name.push(DnType::OrganizationName, "shop");
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(NOW_MS / 1000 + days * SECONDS_A_DAY);
    params.is_ca = if name == "n1" { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
    let certificate = parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, parent));
    (certificate.unwrap().pem(), Issuer::new(params, key))
}

#[test]
fn a_chain_expires_with_the_first_certificate_that_it_needs() {
    for shortest in ["root", "upper", "lower", "n1"] {
        let days = |name: &str| if name == shortest { 5 } else { 400 };
        let root = link("root", days("root"), None);
        let upper = link("upper", days("upper"), Some(&root.1));
        let lower = link("lower", days("lower"), Some(&upper.1));
        let (node, unused) = (link("n1", days("n1"), Some(&lower.1)), link("unused", 2, Some(&root.1)));
        let (chain, key) = ([node.0, unused.0, lower.0, upper.0].concat(), node.1.key().serialize_pem());
        let identity = Identity::from_pem(&root.0, &chain, &key, NOW_MS).unwrap();
        assert_eq!((identity.days_left(NOW_MS), identity.outlives_authority()), (5, shortest != "n1"), "{shortest}");
        if ["upper", "lower"].contains(&shortest) {
            let error = Identity::from_pem(&root.0, &chain, &key, NOW_MS + 8_000 * SECONDS_A_DAY).unwrap_err();
            assert!(error.to_string().contains("intermediate authority in its chain expired 3 days ago"), "{error}");
        }
    }
}
