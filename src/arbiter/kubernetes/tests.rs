//! The client against a mock on loopback, without TLS. `.ci/arbiters` has the real API server.

use std::collections::VecDeque;
use std::net::SocketAddr;

use axum::http::Method;
use tokio::net::TcpListener;

use super::*;

/// A server that gives these statuses with their `Retry-After`, and then has a Lease.
struct Mock {
    lease: Lease,
    requests: Arc<Mutex<Vec<(Method, Instant)>>>,
    _credentials: tempfile::TempDir,
}

impl Mock {
    async fn start(script: &[(u16, &'static str)], window: Duration) -> Self {
        let script = Arc::new(Mutex::new(VecDeque::from(script.to_vec())));
        let requests = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&requests);
        let routes = axum::Router::new().fallback(move |method: Method, sent: String| {
            noted.lock().push((method, Instant::now()));
            let (status, retry_after) = script.lock().pop_front().unwrap_or((200, ""));
            let body = match status {
                200 if sent.is_empty() => {
                    json!({ "kind": "Lease", "metadata": { "annotations": { ANNOTATION: "old" } } })
                        .to_string()
                }
                200 => sent,
                _ => json!({ "kind": "Status", "message": "busy" }).to_string(),
            };
            std::future::ready((StatusCode::from_u16(status).unwrap(), [("retry-after", retry_after)], body))
        });
        Self::serve(routes, requests, window).await
    }

    async fn serve(
        routes: axum::Router,
        requests: Arc<Mutex<Vec<(Method, Instant)>>>,
        window: Duration,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}{LEASES_PATH}live/leases/", listener.local_addr().unwrap());
        task::spawn(async move { axum::serve(listener, routes).await });

        let credentials = tempfile::tempdir().unwrap();
        std::fs::write(credentials.path().join("token"), "token").unwrap();
        let authority = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        std::fs::write(credentials.path().join("ca.crt"), authority).unwrap();
        let client = Client::new("shop".to_owned(), url, credentials.path().to_owned(), window);
        Self { lease: Lease::new(client), requests, _credentials: credentials }
    }

    fn methods(&self) -> Vec<Method> {
        self.requests.lock().iter().map(|(method, _)| method.clone()).collect()
    }
}

const LONG_WINDOW: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn a_short_retry_after_only_delays_the_call() {
    let mock = Mock::start(&[(429, "1")], LONG_WINDOW).await;
    assert_eq!(mock.lease.read().await.unwrap().unwrap().text, "old");

    let requests = mock.requests.lock();
    assert_eq!(requests.len(), 2);
    assert!(requests[1].1 - requests[0].1 >= Duration::from_secs(1));
}

#[tokio::test]
async fn calls_during_a_long_retry_after_name_it_and_send_nothing() {
    for status in [429, 503] {
        let mock = Mock::start(&[(status, "60")], Duration::from_secs(100)).await;
        assert!(mock.lease.read().await.is_err());

        let reason = mock.lease.compare_and_swap(Some("old"), "new").await.unwrap_err().to_string();
        assert!(reason.contains(&status.to_string()) && reason.contains("Retry-After"), "{reason}");
        assert_eq!(mock.methods(), [Method::GET]);
    }
}

#[tokio::test]
async fn a_retry_after_ends_before_the_permit_does() {
    let window = Duration::from_secs(1);
    let mock = Mock::start(&[(429, "18446744073709551615")], window).await;
    drop(mock.lease.read().await);
    tokio::time::sleep(window * 3 / 10).await;
    assert_eq!(mock.lease.read().await.unwrap().unwrap().text, "old");
}

#[tokio::test]
async fn a_retry_after_for_a_part_delays_no_renewal() {
    let mock = Mock::start(&[(429, "60")], Duration::from_secs(100)).await;
    let part = Lease::part(&mock.lease.client.separate(), 1);
    assert!(part.read().await.is_err());
    assert!(mock.lease.compare_and_swap(Some("old"), "new").await.unwrap());
    assert!(part.read().await.is_err());
}

#[tokio::test]
async fn a_swap_that_may_have_happened_is_not_repeated() {
    let mock = Mock::start(&[(200, ""), (504, "1")], LONG_WINDOW).await;
    assert!(mock.lease.compare_and_swap(Some("old"), "new").await.is_err());
    assert_eq!(mock.methods(), [Method::GET, Method::PUT]);
}

#[tokio::test]
async fn a_swap_after_a_read_or_a_swap_is_one_request() {
    let mock = Mock::start(&[], LONG_WINDOW).await;
    mock.lease.read().await.unwrap();
    assert!(mock.lease.compare_and_swap(Some("old"), "new").await.unwrap());
    assert!(mock.lease.compare_and_swap(Some("new"), "newer").await.unwrap());
    assert_eq!(mock.methods(), [Method::GET, Method::PUT, Method::PUT]);

    mock.lease.read().await.unwrap();
    assert!(!mock.lease.compare_and_swap(Some("other"), "new").await.unwrap());
    assert_eq!(mock.methods()[3..], [Method::GET, Method::GET]);
}

#[test]
fn retry_after_has_seconds_or_a_date() {
    let now = httpdate::parse_http_date("Thu, 01 Jan 2026 00:00:00 GMT").unwrap();
    for (text, seconds) in [
        ("7", Some(7)),
        ("18446744073709551615", Some(u64::MAX)),
        ("Thu, 01 Jan 2026 00:00:09 GMT", Some(9)),
        ("Wed, 31 Dec 2025 00:00:00 GMT", None),
        ("-1", None),
    ] {
        assert_eq!(parse_retry_after(text, now), seconds.map(Duration::from_secs), "{text}");
    }
}

#[tokio::test]
async fn the_address_after_a_frozen_one_has_the_next_turn() {
    #[derive(Debug)]
    struct Fixed([SocketAddr; 2]);

    impl Resolver for Fixed {
        fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, ureq::Error> {
            let mut addresses = self.empty();
            for address in self.0 {
                addresses.push(address);
            }
            Ok(addresses)
        }
    }

    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mock = Mock::start(&[], LONG_WINDOW).await;
    let working =
        mock.lease.client.url.parse::<Uri>().unwrap().authority().unwrap().as_str().parse().unwrap();
    let addresses = [frozen.local_addr().unwrap(), working];
    for (turn, limit, responses) in [(0, 100, false), (1, 60_000, true), (2, 100, false)] {
        let config =
            Agent::config_builder().proxy(None).timeout_global(Some(Duration::from_millis(limit))).build();
        let agent = Agent::with_parts(
            config,
            DefaultConnector::default(),
            Rotated { resolver: Fixed(addresses), turn },
        );
        let answered = task::spawn_blocking_io(move || agent.get("http://api/").call().is_ok());
        assert_eq!(answered.await.unwrap(), responses, "{turn}");
    }
}

#[tokio::test]
async fn only_a_missing_permission_gets_the_advice_to_add_one() {
    for (is_allowed, advice) in [(false, "needs get, create and update"), (true, "check ResourceQuotas")] {
        let review = move || std::future::ready(json!({ "status": { "allowed": is_allowed } }).to_string());
        let routes = axum::Router::new()
            .route("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", axum::routing::post(review))
            .fallback(async || (StatusCode::FORBIDDEN, json!({ "message": "it is forbidden" }).to_string()));

        let error = Mock::serve(routes, Arc::default(), LONG_WINDOW)
            .await
            .lease
            .read()
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("it is forbidden"), "{error}");
        assert!(error.contains(advice), "{error}");
        assert_eq!(error.contains("service account"), !is_allowed, "{error}");
    }
}
