//! A gateway whose node grants little credit. A real overload depends on the machine, so a proxy lowers the credit in
//! the node's replies. The simulator overloads real nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kindred_client::RetryPolicy;
use kindred_tests::http::{get, metric};
use kindred_tests::run_test;
use kindred_wire::net::{Tcp, channel};
use kindred_wire::pb::status::v1::status_client::StatusClient;
use kindred_wire::pb::status::v1::{DiagnoseRequest, GetSummaryRequest};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, metadata, retry_after};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tower::ServiceExt as _;

use super::site::Site;
use crate::support::wait_for;

const CROWD: usize = 30;

#[derive(Default)]
struct Proxy {
    is_transparent: AtomicBool,
    /// If set, it refuses every new pairing with this scope.
    refusal_scope: Mutex<Option<&'static str>>,
    paths: Mutex<Vec<String>>,
}

impl Proxy {
    async fn serve(self: Arc<Self>, listener: TcpListener, node: String) {
        let node = channel(Arc::new(Tcp), &node).unwrap();
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            let proxy = self.clone();
            proxy.paths.lock().push(request.uri().path().to_owned());
            let response = node.clone().oneshot(request.map(tonic::body::Body::new));
            async move {
                let mut response = response.await?;
                if let Some(scope) = *proxy.refusal_scope.lock()
                    && let Some(credit) = response.headers_mut().remove("kindred-credit")
                {
                    response = tonic::Status::from(Failure::new(Reason::Overloaded).with("scope", scope)).into_http();
                    response.headers_mut().insert("kindred-credit", credit);
                }
                if let Some(credit) = response.headers_mut().get_mut("kindred-credit")
                    && !proxy.is_transparent.load(Ordering::Relaxed)
                {
                    *credit = http::HeaderValue::from_static("1");
                }
                Ok::<_, tonic::transport::Error>(response)
            }
        });
        while let Ok((stream, _)) = listener.accept().await {
            let server = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service.clone()));
        }
    }

    fn calls(&self, method: &str) -> usize {
        self.paths.lock().iter().filter(|path| path.ends_with(method)).count()
    }
}

#[tokio::test]
async fn a_gateway_without_credit_refuses_by_itself_and_at_no_cost_to_the_user() {
    run_test(async {
        let site = Site::start_unprotected().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxy = Arc::new(Proxy::default());
        tokio::spawn(proxy.clone().serve(listener, site.node.gateway.clone()));
        let flags = format!("--open-registration --anonymous-writes-per-minute {} --address {address}", 2 * CROWD);
        let gateway = site.gateway(&flags).await;
        let once = gateway.browser().client().with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() });
        let crowd = || join_all((0..CROWD).map(|_| site.users.open(&once)));
        site.users.open(&once).await.unwrap();

        // Together, the crowds exceed the address's budget.
        let mut refusals = 0;
        for _ in 0..3 {
            for error in crowd().await.into_iter().filter_map(Result::err) {
                let status = error.status().unwrap();
                assert_eq!(error.reason(), Some(Reason::Overloaded), "{error}");
                assert!(metadata(status)["waiting"] == "true" && retry_after(status).is_some());
                refusals += 1;
            }
        }
        assert!(refusals > 0);
        assert_eq!(proxy.calls("OpenTicket"), 1 + 3 * CROWD - refusals);

        let status = || StatusClient::new(gateway.browser().service());
        let report = |error: &str| DiagnoseRequest { error: error.into(), ..Default::default() };
        let refusal = status().diagnose(report("OVERLOADED")).await.unwrap_err();
        assert_eq!(Reason::of(&refusal), Some(Reason::Overloaded));
        join_all((0..CROWD).map(async |_| status().get_summary(GetSummaryRequest {}).await.unwrap())).await;
        assert!(proxy.calls("GetSummary") < CROWD);
        status().diagnose(report("PROOF_INVALID")).await.unwrap();
        assert_eq!(proxy.calls("Diagnose"), 1);
        gateway.wait_metric("kindred_gateway_rejections_total", "cause=\"credit\"", refusals as f64).await;

        // A user whom the node refuses after a turn keeps waiting too, unless the cause is not the load.
        for (scope, is_waiting) in [("shard", true), ("incident", false)] {
            *proxy.refusal_scope.lock() = Some(scope);
            let calls = proxy.calls("OpenTicket");
            let error = wait_for("a turn", async || {
                let error = site.users.open(&once).await.map(drop).unwrap_err();
                if proxy.calls("OpenTicket") > calls { Ok(error) } else { Err(error.to_string()) }
            });
            assert_eq!(metadata(error.await.status().unwrap()).contains_key("waiting"), is_waiting, "{scope}");
        }
        *proxy.refusal_scope.lock() = None;

        proxy.is_transparent.store(true, Ordering::Relaxed);
        wait_for("a turn", async || site.users.open(&once).await.map(drop).map_err(|error| error.to_string())).await;
        assert!(crowd().await.iter().all(Result::is_ok));
        let metrics = get(&site.node.operations, "/metrics").await.unwrap().1;
        assert!(metric(&metrics, "kindred_frontend_refusals_total", "reason=\"OVERLOADED\"") >= Some(refusals as f64));
    })
    .await;
}
