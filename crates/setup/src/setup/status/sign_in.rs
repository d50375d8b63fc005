//! The checks of whether users can sign in. The probe alone cannot tell, because it uses no login.

use anyhow::{Context as _, anyhow, bail, ensure};
use kindred_gateway::metrics::JWKS_VALID;
use kindred_health::facts::FactKind;
use kindred_health::faults::{Fault, FaultState};

use kindred_probe::report::Report;
use kindred_probe::{http_client, read_body};
use serde_json::Value;

use super::{Check, Checker, Failure, REQUEST_TIMEOUT};
use crate::deployment::layout::Layout;
use crate::deployment::{Port, program};
use crate::setup::install::Service;

/// Asks the gateway, because its user, sandbox and CAs differ from those with which setup has read the keys.
pub(super) async fn login_keys(checker: &Checker<'_>, http: &reqwest::Client) -> anyhow::Result<String> {
    let Checker { layout, deployment } = checker;
    let url = format!("http://{}/metrics", deployment.machine.local(Port::GatewayMetrics));
    let response = http.get(url).timeout(REQUEST_TIMEOUT).send().await.ok().context("the gateway is not running")?;
    let metrics = response.text().await?;
    let valid_s = metrics.lines().find_map(|line| line.strip_prefix(JWKS_VALID)?.trim().parse::<f64>().ok());
    ensure!(
        valid_s.is_some_and(|valid_s| valid_s > 0.0),
        "nobody can sign in, because the gateway cannot load the keys of {}; `{}` says why",
        deployment.shared.issuer,
        Service::Gateway.log_command(layout, deployment)
    );
    Ok(format!("the gateway has the keys of {}", deployment.shared.issuer))
}

/// The worst fault that affects users now, as every other status has it. A wrong issuer or audience shows only here.
pub(super) fn users(faults: &[Fault]) -> Option<Check> {
    // The check of the public URL runs the probe anew.
    let mut active =
        faults.iter().filter(|it| it.state == FaultState::Active && it.kind() != Some(FactKind::ProbeFailed));
    let fault = active.find(|fault| !fault.journeys.is_empty())?;
    // The record may outlast the setup that corrects the cause.
    Some(Check::new("users", Err(anyhow!("{}. {}", fault.cause, fault.next_step))).with(Failure::Reported))
}

pub(super) async fn public_url(Checker { layout, deployment }: &Checker<'_>) -> anyhow::Result<String> {
    let report = probe(layout).await?;
    let url = deployment.shared.url();
    if let Some(failure) = report.failure {
        bail!("{url}: {}. {}", failure.problem.cause, failure.problem.advice);
    }
    if let Some(domain) = deployment.shared.oidc_domain.as_ref().filter(|_| deployment.runs_oidc()) {
        let discovery = format!("https://{domain}/.well-known/openid-configuration");
        let sent = http_client(None)?.get(discovery).timeout(REQUEST_TIMEOUT).send().await;
        let body = match sent {
            Ok(response) => read_body(response).await,
            Err(_) => Default::default(),
        };
        let document: Value = serde_json::from_slice(&body).unwrap_or_default();
        ensure!(
            document["issuer"] == format!("https://{domain}"),
            "https://{domain} does not reach the OpenID Connect provider; check its DNS record, and the proxy"
        );
    }
    Ok(format!("the probe linked and unlinked a browser through {url}"))
}

/// Runs one round of the machine's probe, and returns its report.
pub async fn probe(layout: &Layout) -> anyhow::Result<Report> {
    let mut probe = program::command(&["probe"])?;
    probe.envs(Service::Probe.variables(layout)?);
    probe.env_remove("KINDRED_PROBE_INTERVAL").env_remove("KINDRED_PROBE_LISTEN_OPERATIONS");
    program::report(&mut probe).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_fault_that_affects_users_now_fails_the_check() {
        let fails = |state: &str, journeys: &[&str]| {
            let fault = json!({ "state": state, "journeys": journeys });
            users(&[serde_json::from_value(fault).unwrap()]).is_some_and(|check| !check.ok)
        };
        assert!(fails("active", &["signing_in"]) && fails("active", &["loading_history"]));
        assert!(!fails("recovering", &["signing_in"]) && !fails("active", &[]));
    }
}
