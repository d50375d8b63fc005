//! Access that was taken away stays away through a pause, a refused certificate and a restore.

use kindred_client::LinkedDevice;
use kindred_launcher::Signal;
use kindred_tests::users::{Level, validate};
use kindred_tests::{ValidationResult, kindred, run_test};
use kindred_wire::token::Audience;
use rustix::process::{Pid, kill_process};

use super::dpop::Holder;
use super::sidecar::Sidecar;
use crate::public_gateway::site::Site;
use crate::support::{wait_for, wait_ready};

async fn sidecar(site: &Site) -> Sidecar {
    let tls = site.path("sidecar-tls");
    std::fs::create_dir(&tls).unwrap();
    for name in ["ca.pem", "gateway.pem", "gateway.key"] {
        std::fs::copy(site.path("tls").join(name), tls.join(name)).unwrap();
    }
    let sidecar = Sidecar::spawn(&["--address", &site.node.gateway, "--tls", tls.to_str().unwrap()]);
    sidecar.wait_ready().await;
    sidecar
}

async fn holder(site: &Site, device: &LinkedDevice) -> Holder {
    Holder { device: device.device.clone(), token: site.token(device).await }
}

async fn verdict(sidecar: &Sidecar, holder: &Holder) -> String {
    let reply = sidecar.check_grpc(&holder.token, holder.device.key().as_bytes()).await.unwrap();
    format!("{} {}", reply.verdict().as_str_name(), reply.reason).trim().to_owned()
}

async fn wait_verdict(sidecar: &Sidecar, holder: &Holder, expected: &str) {
    wait_for(expected, async || match verdict(sidecar, holder).await {
        found if found == expected => Ok(()),
        found => Err(found),
    })
    .await;
}

fn unlink(site: &Site, device: &LinkedDevice) {
    site.ctl(&format!("account ann unlink {}", device.session));
}

#[tokio::test]
async fn a_sidecar_tells_an_outage_from_its_own_pause_and_a_refusal() {
    run_test(async {
        let mut site = Site::start().await;
        let sidecar = sidecar(&site).await;
        let mut phone = site.register("ann").await;
        let laptop = site.link(&mut phone).await;
        let kept = holder(&site, &phone).await;
        let ended = holder(&site, &laptop).await;
        let locked = holder(&site, &site.register("bob").await).await;
        site.ctl("account bob lock");
        wait_verdict(&sidecar, &locked, "STALE TOKEN_EPOCH").await;
        let tls = site.path("tls");
        let lenient =
            Sidecar::spawn(&["--address", &site.node.gateway, "--tls", tls.to_str().unwrap(), "--ignore-locks"]);
        lenient.wait_ready().await;
        assert_eq!(verdict(&lenient, &locked).await, "VALID");
        drop(lenient);

        // The restart ends the stream, so the unlink is in no buffer.
        let process = Pid::from_child(&sidecar.child.0);
        kill_process(process, Signal::STOP).unwrap();
        site.node.kill();
        site.node.spawn().unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        wait_ready(&site.node.operations).await.unwrap();
        unlink(&site, &laptop);
        kill_process(process, Signal::CONT).unwrap();
        assert_eq!(verdict(&sidecar, &ended).await, "SIGNED_OUT ADMIN_REVOKED");

        site.node.kill();
        std::fs::remove_dir_all(site.path("tls")).unwrap();
        let mut issue = kindred().unwrap();
        assert!(
            issue
                .args(["certificates", "--nodes", "a", "--out"])
                .arg(site.path("tls"))
                .output()
                .unwrap()
                .status
                .success()
        );
        assert_eq!(verdict(&sidecar, &kept).await, "VALID");
        site.node.spawn().unwrap();
        wait_verdict(&sidecar, &kept, "UNDETERMINED").await;
    })
    .await;
}

#[tokio::test]
async fn a_restore_undoes_no_sign_out_and_a_lost_session_can_be_signed_out() {
    run_test(async {
        let mut site = Site::start().await;
        let mut phone = site.register("ann").await;
        let stolen = site.link(&mut phone).await;
        site.ctl("backup key --out backup.key");
        site.ctl("backup save backups --backup-key backup.key");
        let lost = site.link(&mut phone).await;
        let lost_holder = holder(&site, &lost).await;
        unlink(&site, &stolen);
        let flags = "--open-registration --state-file sign-outs";
        let mut gateway = site.gateway(flags).await;
        gateway.wait_logged("has the recent sign-outs").await;
        let _lifeline = gateway.process.0.stdin.take();
        gateway.signal(Signal::TERM);
        assert!(gateway.process.0.wait().unwrap().success());

        site.node.kill();
        std::fs::remove_dir_all(site.path("data")).unwrap();
        let cluster = site.users.cluster();
        let restore = "backup restore backups --without-archive --backup-key backup.key --config kindred.toml";
        site.ctl(&format!("{restore} --accept-loss {cluster}"));
        site.node.spawn().unwrap();
        let gateway = site.gateway(flags).await;
        gateway.wait_logged("finished the replay").await;
        wait_for("the replay", async || {
            match validate(&site.operator, &stolen.account, &stolen.session, Level::Linearizable).await {
                ValidationResult::SignedOut => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;

        let sidecar = sidecar(&site).await;
        assert_eq!(verdict(&sidecar, &lost_holder).await, "VALID");
        unlink(&site, &lost);
        wait_verdict(&sidecar, &lost_holder, "STALE TOKEN_EPOCH").await;
        let renewal = site.operator.renew_token_with_previous(
            &lost,
            Audience::Edge,
            &lost_holder.token,
            || 0,
            site.users.request_id(),
        );
        assert!(renewal.await.is_err());
        wait_verdict(&sidecar, &holder(&site, &phone).await, "VALID").await;
    })
    .await;
}
