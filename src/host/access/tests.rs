//! Tests of logins and of callers whose user changes.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::*;
use crate::data::acl::table::Table;
use crate::data::acl::{Action, Denial};

fn from(host: u8) -> Origin {
    Origin { protocol: Protocol::Resp, address: Some(([127, 0, 0, host], 1).into()) }
}

fn with_ada() -> Access {
    let access = Access::standalone(&["configured".into()]);
    access.add_test_user("ada", "on >secret ~app:* +@read +@write");
    access
}

async fn login(access: &Access, user: &str, password: &str) -> Result<Caller, Denial> {
    access.login(user.as_bytes(), password.as_bytes(), from(1)).await
}

#[tokio::test]
async fn only_the_right_password_of_an_enabled_user_logs_in() {
    let access = with_ada();
    access.add_test_user("bob", "off >secret");
    access.add_test_user("eve", "on nopass resetpass");
    assert_eq!(login(&access, "ada", "secret").await.unwrap().name(), "ada");
    assert!(login(&access, "default", "configured").await.unwrap().is_unrestricted());
    for (user, password) in
        [("ada", "secre"), ("ada", "configured"), ("default", "secret"), ("bob", "secret"), ("eve", ""), ("", "")]
    {
        assert_eq!(login(&access, user, password).await.err(), Some(Denial::WrongPassword), "{user} {password}");
    }
    assert_eq!(access.anonymous(from(1)).err(), Some(Denial::Unauthenticated));
    access.add_test_user("ada", "<secret");
    assert!(login(&access, "ada", "secret").await.is_err(), "the remembered hash must not keep the password valid");
    access.add_test_user("ada", ">secret");
    assert!(login(&access, "ada", "secret").await.is_ok(), "nor must the remembered refusal keep it invalid");
}

#[tokio::test]
async fn a_caller_follows_its_user_and_an_ended_login_stays_ended() {
    let access = with_ada();
    let (busy, idle) = (login(&access, "ada", "secret").await.unwrap(), login(&access, "ada", "secret").await.unwrap());
    assert!(busy.allows(Action::Write(b"app:1")));
    access.add_test_user("ada", "-@write");
    assert!(!busy.allows(Action::Write(b"app:1")) && busy.allows(Action::Read(b"app:1")));
    access.add_test_user("ada", "off");
    assert_eq!(busy.authorize(Action::Connect, "ping"), Err(Denial::Revoked));
    access.add_test_user("ada", "on");
    assert!(!busy.allows(Action::Connect) && !idle.allows(Action::Connect));
}

#[tokio::test]
async fn a_login_on_an_empty_node_gains_nothing_that_the_real_table_denies() {
    let access = Access::standalone(&["configured".into()]);
    access.publish(&UsersState::default());
    let [kept, revoked] = [(); 2].map(|()| login(&access, "default", "configured"));
    let (kept, revoked) = (kept.await.unwrap(), revoked.await.unwrap());
    assert!(kept.allows(Action::Monitor));
    assert_eq!(kept.authorize(Action::Read(b"k"), "get"), Err(Denial::NotReady));
    assert_eq!(login(&access, "ada", "secret").await.err(), Some(Denial::NotReady));
    let mut table = Table::default();
    access.publish(&UsersState { table: table.clone(), is_complete: true });
    assert!(kept.allows(Action::Admin));
    let mut closed = User::initial_default();
    closed.accepts_configured = false;
    table.write(1, DEFAULT_USER, closed);
    access.publish(&UsersState { table, is_complete: true });
    assert_eq!(revoked.authorize(Action::Connect, "ping"), Err(Denial::Revoked));
}

#[tokio::test]
async fn parallel_guesses_wait_for_each_other_and_delay_no_other_source() {
    let (access, began) = (with_ada(), Instant::now());
    let guesses: Vec<String> = (0..8).map(|number| format!("guess {number}")).collect();
    let guessing = async {
        let results = join_all(guesses.iter().map(|guess| login(&access, "ada", guess))).await;
        assert!(results.iter().all(Result::is_err));
    };
    let others = async {
        assert!(access.login(b"ada", b"secret", from(2)).await.is_ok());
        assert!(login(&access, "default", "configured").await.is_ok());
        assert!(access.denial_counts().0 < 8, "these logins did not queue behind the guesses");
        assert!(login(&access, "ada", "secret").await.is_ok(), "the user is not locked out");
    };
    tokio::join!(biased; guessing, others);
    assert!(began.elapsed() >= Duration::from_millis(25 + 50 + 100 + 5 * 200));
    assert_eq!((access.denials().len(), access.denials()[0].count), (1, 8));
}

#[tokio::test]
async fn an_outdated_password_counts_as_one_guess() {
    let access = with_ada();
    let results = join_all((0..100).map(|_| login(&access, "ada", "outdated"))).await;
    assert!(results.iter().all(|result| result.as_ref().err() == Some(&Denial::WrongPassword)));
    let source = access.shared.throttle.source(from(1).address, "ada", 0);
    assert_eq!(source.pause(), Duration::from_millis(25));
}

#[tokio::test]
async fn the_log_of_denials_is_bounded_and_printable() {
    let access = with_ada();
    let ada = login(&access, "ada", "secret").await.unwrap();
    for number in 0..200 {
        assert!(ada.authorize(Action::Read(format!("other\n{number}").as_bytes()), "get").is_err());
    }
    assert!(login(&access, "a\r\n\u{1b}[2J", "wrong").await.is_err());
    let entries = access.denials();
    assert_eq!((entries.len(), access.denial_counts()), (128, (1, 200)));
    assert_eq!([&entries[0].user, &entries[1].object], ["(unknown)", "other\\n199"]);
}

#[tokio::test]
async fn a_failed_login_records_only_the_name_of_an_existing_user() {
    let access = with_ada();
    assert!(login(&access, "secret", "ada").await.is_err() && login(&access, "ada", "wrong").await.is_err());
    assert_eq!(access.denials().into_iter().map(|entry| entry.user).collect::<Vec<_>>(), ["ada", "(unknown)"]);
}

#[test]
fn an_administrator_is_enabled_and_can_log_in() {
    let access = Access::standalone(&[]);
    assert!(access.has_administrator(&Table::default()));
    for (line, is_administrator) in
        [("on >pw +@admin", true), ("off >pw +@all", false), ("on +@all", false), ("on nopass +@all -@admin", false)]
    {
        access.add_test_user("ada", &format!("reset {line}"));
        let mut table = Table::default();
        table.write(1, DEFAULT_USER, User::default());
        table.write(1, "ada", User::clone(&access.users()["ada"]));
        assert_eq!(access.has_administrator(&table), is_administrator, "{line}");
    }
}
