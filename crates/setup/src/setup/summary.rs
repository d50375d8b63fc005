//! What setup prints at its end: what to keep, what to give the app, and what is left to do.

use std::collections::BTreeMap;

use kindred_process::output::{Output, timestamp};
use serde_json::json;

use super::install::{Installed, configuration};
use super::status::{self, Check};
use crate::deployment::backup_disk::{self, BackupDisk};
use crate::deployment::{Deployment, Port, Proxy, cluster, files};

pub(super) fn print(installed: &Installed<'_>, checks: Option<&[Check]>, output: Output) -> anyhow::Result<()> {
    let Installed { layout, deployment, bundle, restored, .. } = installed;
    let is_recovery_file_new = layout.recovery_reminder().exists();
    // Setup's output often ends up in the logs of cloud-init or CI.
    let app = configuration::app_variables(layout, deployment, bundle)?.into_iter();
    let app: Vec<_> = app.map(|(name, value)| (name, Some(value).filter(|_| !is_secret(name)))).collect();
    let app_file = layout.config("app.env");
    let notes = notes(installed, checks);
    let value = json!({
        "machine": deployment.machine.name,
        "started": checks.is_some(),
        "checks": checks,
        "restored": restored,
        "restored_until_ms": installed.restored_until_ms,
        "recovery_file": layout.recovery_file(),
        "recovery_file_changed": is_recovery_file_new,
        "app_file": app_file,
        "app": app.iter().cloned().collect::<BTreeMap<_, _>>(),
        "notes": notes,
    });

    let mut text = checks.map_or("Wrote the files. `kindred setup` starts the services.\n".to_owned(), status::table);
    let copy =
        if is_recovery_file_new { "Copy this file off the machine now" } else { "Keep a copy of this file elsewhere" };
    text += &format!(
        "\n{copy}. It has all secrets, and no backup can be restored without it:\n\n    {}\n\n\
         Give your app these settings. {} has them with the secrets:\n\n",
        layout.recovery_file().display(),
        app_file.display(),
    );
    for (name, value) in &app {
        text += &format!("    {name}={}\n", value.as_deref().unwrap_or("(secret)"));
    }
    let settings = &deployment.shared;
    text += &format!("\nLogins need the issuer {} and the audience {}.\n", settings.issuer, settings.audience);
    notes.iter().for_each(|note| text += &format!("\n- {note}"));
    output.print(&value, text.trim_end())?;
    files::remove(&layout.recovery_reminder())
}

fn is_secret(variable: &str) -> bool {
    variable.ends_with("_KEY") || variable.ends_with("_SECRET")
}

fn notes(
    Installed { layout, deployment, restored_until_ms, .. }: &Installed<'_>,
    checks: Option<&[Check]>,
) -> Vec<String> {
    let Deployment { shared, machine, .. } = deployment;
    let mut notes = Vec::new();
    if let Some(wall_ms) = restored_until_ms {
        notes.push(format!(
            "Any write after {} is lost. Have your app repeat its sign-outs and locks since then.",
            timestamp(*wall_ms)
        ));
    }
    if shared.proxy == Proxy::Own {
        notes.push(format!("Your proxy must pass {} to http://{}.", shared.url(), machine.listen(Port::Gateway)));
        if let Some(domain) = shared.oidc_domain.as_ref().filter(|_| deployment.runs_oidc()) {
            notes.push(format!("It must also pass https://{domain} to http://{}.", machine.listen(Port::Oidc)));
        }
    } else if checks.is_some_and(|all| all.iter().any(|check| check.name == status::PUBLIC_URL && !check.ok)) {
        notes.push(format!("Point {} at this machine, and open the ports 80 and 443.", shared.domain));
    }
    if machine.invitation.is_some() {
        notes.push("Your app keeps its settings. Only add this machine to its KINDRED_BACKEND_URL.".to_owned());
    }
    if shared.origins.is_empty() {
        notes.push("No web app may call the gateway yet. Allow yours with `kindred setup --origin URL`.".to_owned());
    }
    if checks.is_none() && matches!(BackupDisk::of(layout, shared), BackupDisk::Unaccepted | BackupDisk::Unmounted) {
        notes.push(format!("The backups have no place off this disk yet, so {}.", backup_disk::ADVICE));
    }
    match cluster::addresses(layout).map_or(1, |machines| machines.len()) {
        1 if machine.private_address.is_none() => {
            notes.push("To add machines later without a restart, set --private-address now.".to_owned());
        }
        2 => notes.push("Two machines are no more available than one. Add a third.".to_owned()),
        _ => {}
    }
    notes
}
