//! The device that a key file stands for.

use std::path::Path;

use kindred_client::{Client, Device};
use kindred_core::id::{AccountId, SessionId};
use kindred_core::model;
use kindred_process::output::Exit;

use crate::errors::RpcContext as _;
use crate::keys::KeyFile;
use crate::legacy::repair_account;

/// Returns the device of a key file. The first use pins the cluster id in the file; other clusters are then rejected.
pub async fn device(client: &Client, file: &mut KeyFile) -> anyhow::Result<Device> {
    let (cluster, _) = client.cluster().await.rpc_context("get cluster info")?;
    match &file.cluster {
        None => {
            file.cluster = Some(cluster.to_string());
            file.save()?;
        }
        Some(trusted) if *trusted == cluster.to_string() => {}
        Some(trusted) => {
            return Err(Exit::usage(format!(
                "{} belongs to cluster {trusted}, but --address points to cluster {cluster}; change --address or \
                     use another --keys file",
                file.path().display()
            )));
        }
    }
    repair_account(client, file).await?;
    Ok(Device::with_key_type(file.key_type()?, &file.secret()?, cluster))
}

/// Like [`device`], for a key file that must hold a session.
pub async fn linked_device(client: &Client, file: &mut KeyFile) -> anyhow::Result<(Device, AccountId, SessionId)> {
    let session = file.account().and_then(|_| file.session()).map_err(Exit::usage)?;
    let device = device(client, file).await?;
    Ok((device, file.account()?, session))
}

/// Returns the self-reported description of a device created by the CLI.
pub fn device_info(platform: &str, name: Option<&str>, keys: &Path) -> model::Device {
    let stem = keys.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    model::Device {
        platform: platform.to_owned(),
        app_version: env!("CARGO_PKG_VERSION").to_owned(),
        display_name: name.map_or(stem, str::to_owned).into_bytes(),
    }
}
