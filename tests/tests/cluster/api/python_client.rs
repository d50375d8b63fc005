//! Runs the Python client in `tests/foreign/`, which is written from `proto/` and `docs/` alone. A failure means that
//! the documentation or the cluster is wrong.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Output;

use kindred_tests::run_test;

use crate::support::start;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The Python interpreter to use: `KINDRED_PYTHON`, or the one from `scripts/setup`. Panics if it is missing.
fn interpreter() -> PathBuf {
    let named = std::env::var_os("KINDRED_PYTHON").map(PathBuf::from);
    let python = named.unwrap_or_else(|| {
        PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cache/kindred/python/bin/python")
    });
    assert!(
        python.is_file(),
        "no Python at {}: run `scripts/setup tests`, or set KINDRED_PYTHON to Python 3.10 or later with the packages \
         in tests/foreign/requirements.txt",
        python.display()
    );
    python
}

/// Runs the client, and kills it if the test ends first.
async fn run_python_client(args: &[&OsStr]) -> Output {
    let mut command = tokio::process::Command::new(interpreter());
    command.arg(root().join("tests/foreign/run.py")).args(args).kill_on_drop(true);
    command.output().await.unwrap()
}

fn output_text(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}

#[tokio::test]
async fn recomputes_documented_vectors_and_detects_a_wrong_digit() {
    run_test(async {
        let file = root().join("docs/reference/encoding-vectors.json");
        let right = run_python_client(&[OsStr::new("vectors"), file.as_os_str()]).await;
        assert!(right.status.success(), "{}", output_text(&right));

        let mut document: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        let mut id = document["vectors"]["ticket id"].as_str().unwrap().to_owned();
        let digit = if id.pop() == Some('0') { "1" } else { "0" };
        document["vectors"]["ticket id"] = (id + digit).into();
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join("vectors.json");
        std::fs::write(&copy, document.to_string()).unwrap();
        let wrong = run_python_client(&[OsStr::new("vectors"), copy.as_os_str()]).await;
        let text = output_text(&wrong);
        assert!(!wrong.status.success() && text.contains("vectors that differ:\nticket id:"), "{text}");
    })
    .await;
}

#[tokio::test]
async fn signed_call_over_mutual_tls() {
    run_test(async {
        let cluster = start().await;
        let protos = root().join("proto");
        let node = OsStr::new(&cluster.nodes[0].gateway);
        let tls = cluster.tls_dir();
        let args = [OsStr::new("register"), protos.as_os_str(), node, tls.as_os_str()];
        let output = run_python_client(&args).await;
        assert!(output.status.success(), "{}", output_text(&output));
    })
    .await;
}
