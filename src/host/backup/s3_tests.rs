//! Tests of the retries of an S3 target, against a scripted server on loopback.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::target::Folder;
use super::{BackupError, BackupSettings, S3Settings, Target, TargetUrl};
use crate::net::secret::SecretValue;

/// In place of a status: the server closes the connection without an answer.
const NO_ANSWER: u16 = 0;
/// The number of failures in a row at which the quick client gives up.
const QUICK_ATTEMPTS: usize = 6;

/// A server that answers requests without a body with the statuses in `script`, and then with 200.
#[derive(Default)]
struct Server {
    script: Mutex<VecDeque<u16>>,
    /// The first line of each request.
    requests: Mutex<Vec<String>>,
}

impl Server {
    async fn start(script: &[u16]) -> (Arc<Self>, Target) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let s3 = S3Settings {
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            access_key_id: Some(SecretValue::new("test-key-id".into())),
            secret_access_key: Some(SecretValue::new("test-secret".into())),
            ..S3Settings::default()
        };
        let target = Some(TargetUrl::S3 { bucket: "bucket".into(), prefix: String::new() });
        let server = Arc::new(Self::default());
        server.script.lock().unwrap().extend(script);
        tokio::spawn(server.clone().serve(listener));
        (server, Target::open(&BackupSettings { target, s3, ..BackupSettings::default() }).await.unwrap())
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            self.requests.lock().unwrap().extend(head.lines().next().map(str::to_owned));
            let status = self.script.lock().unwrap().pop_front().unwrap_or(200);
            if status != NO_ANSWER {
                let reply = format!("HTTP/1.1 {status} X\r\nETag: e\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                stream.write_all(reply.as_bytes()).await.unwrap();
            }
        }
    }
}

async fn write(target: &Target) -> Result<(), BackupError> {
    target.write(Folder::Locks, "one", Bytes::new()).await
}

#[tokio::test]
async fn a_request_outlasts_server_errors_unless_the_command_does_not_wait() {
    let (_, target) = Server::start(&[503; 2 * QUICK_ATTEMPTS + 1]).await;
    assert!(write(&target.clone().without_waiting()).await.unwrap_err().0.contains("503"));
    assert_eq!(write(&target).await, Ok(()));
}

#[tokio::test]
async fn broken_connections_are_waited_out_only_after_the_server_has_answered() {
    let (server, target) = Server::start(&[NO_ANSWER; QUICK_ATTEMPTS]).await;
    assert!(write(&target).await.is_err());
    assert_eq!(write(&target).await, Ok(()));
    server.script.lock().unwrap().extend([NO_ANSWER; QUICK_ATTEMPTS]);
    assert_eq!(write(&target).await, Ok(()));
}

#[tokio::test]
async fn a_refusal_is_final_and_a_deletion_needs_no_bulk_request() {
    let (server, target) = Server::start(&[403]).await;
    assert!(write(&target).await.unwrap_err().0.contains("403"));
    assert_eq!(target.delete(Folder::Locks, "one").await, Ok(()));
    let requests = server.requests.lock().unwrap().clone();
    assert_eq!(requests, ["PUT /bucket/locks/one HTTP/1.1", "DELETE /bucket/locks/one HTTP/1.1"]);
}
