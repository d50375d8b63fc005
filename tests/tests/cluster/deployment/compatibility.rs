//! The machine that `kindred setup` of release 0.4.0 made, as `scripts/fixtures/machine` describes it.

use std::collections::BTreeMap;

use kindred_config::certificates::managed;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use kindred_tests::run_long_test;
use serde_json::{Value, json};

use super::machine::{Machine, enter_network};
use crate::api::backend::receiver::Receiver;
use crate::compatibility::fixtures::{Fixtures, copy_dir};
use crate::support::wait_for;

const RELEASED_ROOT: &str = "/srv/";

/// Gives `machine` the released files, as if setup had written them below its root.
fn install(fixtures: &Fixtures, machine: &Machine) {
    copy_dir(&fixtures.path("root"), &machine.path(""));
    // Git keeps no empty directory.
    for name in ["node", "gateway", "operator", "invitations"] {
        std::fs::create_dir_all(machine.path(managed::AGENT_DIR).join(name)).unwrap();
    }
    let root = machine.path("").display().to_string();
    let files = machine.path("etc/kindred").read_dir().unwrap().map(|entry| entry.unwrap().path());
    for path in files.filter(|path| path.is_file()) {
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace(RELEASED_ROOT, &root)).unwrap();
    }
    // Setup knows its own files by their digests, which have changed with the paths.
    let digest = |path: &str| hex(&sha256(&[&sha256(&[&std::fs::read(path).unwrap()]).0]).0);
    let mut generated: Value = serde_json::from_str(&machine.read("etc/kindred/.generated.json")).unwrap();
    let released: Value = serde_json::from_str(&fixtures.text("root/etc/kindred/.generated.json")).unwrap();
    for (path, stored) in released["written"].as_object().unwrap() {
        let file = fixtures.path(&path.replace(RELEASED_ROOT, "root/"));
        assert_eq!(*stored, digest(file.to_str().unwrap()), "the digest of {path}");
    }
    let paths = generated["written"].as_object().unwrap().keys();
    generated["written"] = json!(paths.map(|path| (path, digest(path))).collect::<BTreeMap<_, _>>());
    std::fs::write(machine.path("etc/kindred/.generated.json"), generated.to_string()).unwrap();
}

async fn released_machine(fixtures: &Fixtures) -> Machine {
    let mut a = Machine::new("a", 1);
    install(fixtures, &a);
    // The fixtures have no certificates, which would have expired.
    a.spawn("agent");
    let certificates = managed::ROLES.map(|role| managed::files(&a.path(""), role));
    wait_for("the agent to issue certificates", async || {
        certificates.iter().all(|it| it.certificate.exists()).then_some(()).ok_or_else(|| a.read("agent.log"))
    })
    .await;
    a.kill(&["agent"]);
    a
}

async fn assert_devices_are_kept(fixtures: &Fixtures, machine: &Machine) {
    let token = |device| format!("token --keys {}", fixtures.path(&format!("devices/{device}.json")).display());
    for device in ["phone", "laptop"] {
        machine.run(&token(device)).await;
    }
    machine.assert_fails(&token("tablet"), 3, "USER_UNLINKED_FROM_PRIMARY").await;
    machine.probe().await;
}

fn secrets(recovery_file: &str) -> Value {
    serde_json::from_str::<Value>(recovery_file).unwrap()["files"].take()
}

#[tokio::test]
async fn a_released_machine_is_upgraded() {
    enter_network().await;
    run_long_test(2, async {
        let fixtures = Fixtures::copy("0.4.0/machine");
        let mut a = released_machine(&fixtures).await;
        // The package restarts the services with the files of the earlier release.
        a.start().await;
        assert_devices_are_kept(&fixtures, &a).await;

        a.run("setup --no-start").await;
        let names = a.path("etc/kindred").read_dir().unwrap().map(|entry| entry.unwrap().path());
        let kept_as_edited: Vec<_> = names.filter(|path| path.extension().is_some_and(|it| it == "new")).collect();
        assert!(kept_as_edited.is_empty(), "{kept_as_edited:?}");
        let released = fixtures.text("root/etc/kindred/recovery.json");
        assert_eq!(secrets(&a.read("etc/kindred/recovery.json")), secrets(&released));
        a.wait_for_check("backup_location", false, "--accept-local-backups").await;
        // No provider runs here.
        a.run("setup --no-start --run-oidc false").await;
        a.kill(&["agent", "node", "gateway"]);
        a.start().await;
        a.wait_for_check("backup", true, "verified").await;
        a.run("ctl upgrade finalize").await;
        a.wait_for_check("archive", true, "every write").await;
        assert_devices_are_kept(&fixtures, &a).await;
    })
    .await;
}

#[tokio::test]
async fn a_released_recovery_file_restores_its_backup() {
    enter_network().await;
    run_long_test(2, async {
        let fixtures = Fixtures::copy("0.4.0/machine");
        let recovery_file = fixtures.path("root/etc/kindred/recovery.json");
        let backups = fixtures.path("root/var/backups/kindred");
        let mut b = Machine::new("b", 2);
        b.run(&b.setup(&format!("restore {} --backup {}", recovery_file.display(), backups.display()))).await;
        b.start().await;
        assert_devices_are_kept(&fixtures, &b).await;
    })
    .await;
}

/// An event that is set aside expires by the wall clock, so its gap is the only outcome that does not depend on the
/// age of the fixtures.
#[tokio::test]
async fn a_released_refused_event_becomes_a_gap() {
    enter_network().await;
    run_long_test(2, async {
        let fixtures = Fixtures::copy("0.4.0/machine");
        let mut a = released_machine(&fixtures).await;
        let receiver = Receiver::start().await;
        let settings = format!("KINDRED_EVENTS__RETENTION=1s\nKINDRED_WEBHOOKS__APP__URL={}/live\n", receiver.url);
        std::fs::write(a.path("etc/kindred/node.local.env"), a.read("etc/kindred/node.local.env") + &settings).unwrap();
        a.start().await;
        let refused = fixtures.answers("refused").remove(0);
        receiver.wait(1, |event| event["type"] == "events.gap" && event["timestamp"] == refused["timestamp"]).await;
    })
    .await;
}
