//! `kindred serve` reports an invalid configuration with exit code 2, before it writes anything.

use std::path::{Path, PathBuf};
use std::process::Output;

use crate::support::temp_dir;

const USAGE: i32 = 2;

/// A directory with the keys and certificates for a valid configuration.
struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = temp_dir();
        let run = |arguments: &[&str]| {
            let output = kindred_tests::kindred().unwrap().args(arguments).current_dir(dir.path()).output().unwrap();
            assert!(output.status.success(), "{arguments:?}: {output:?}");
        };
        run(&["keys", "new", "--regions", "eu", "--out", "keys"]);
        run(&["certificates", "--nodes", "a,b", "--out", "tls"]);
        std::fs::write(dir.path().join("file"), "not a directory").unwrap();
        Self { dir }
    }

    fn valid_config(&self) -> String {
        format!(
            "[node]\nname = \"a\"\nregion = \"eu\"\ndata_dir = {:?}\n\n[listen]\ngateway = \"127.0.0.1:0\"\n\
             node = \"127.0.0.1:0\"\noperations = \"127.0.0.1:0\"\n\n[cluster]\nregions = [\"eu\"]\n\
             key_encryption_key = {:?}\n\n[cluster.peers]\na = \"127.0.0.1:1\"\n\n[raft]\nheartbeat_ms = 75\n\n\
             [telemetry]\nlog = \"info\"\n\n[tls]\nmode = \"mutual\"\ncertificate = {:?}\nkey = {:?}\ntrust = {:?}\n\n\
             [limits]\nhandshake_ms = 5000\n",
            self.data(),
            self.path("keys"),
            self.path("tls/a.pem"),
            self.path("tls/a.key"),
            self.path("tls/ca.pem"),
        )
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn serve(&self, text: &str, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
        let file = self.dir.path().join("kindred.toml");
        std::fs::write(&file, text).unwrap();
        serve(&file, arguments, environment)
    }
}

fn serve(file: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = kindred_tests::kindred().unwrap();
    command.arg("serve").arg("--config").arg(file).args(arguments).envs(environment.iter().copied());
    command.stdin(std::process::Stdio::null()).output().unwrap()
}

/// Edits that make the configuration invalid: (text to replace, replacement, text that the error must contain).
const INVALID_EDITS: &[(&str, &str, &str)] = &[
    ("heartbeat_ms = 75", "heartbeats_ms = 75", "heartbeats_ms"),
    ("[raft]", "[rafts]", "rafts"),
    ("region = \"eu\"\n", "region = \"eu\"\ncolour = \"blue\"\n", "colour"),
    ("[telemetry]", "[telemetry]\nlevel = 3", "level"),
    ("name = \"a\"", "name = \"b\"", "node.name"),
    ("name = \"a\"", "name = \"a\"\naddress = \"127.0.0.1:0\"", "node.address"),
    ("name = \"a\"", "name = \"a\"\nzone = \"a b\"", "node.zone"),
    ("a = \"127.0.0.1:1\"", "", "peers"),
    ("[telemetry]", "[placement]\nreplace_after_ms = 100\n[telemetry]", "placement.replace_after_ms"),
    ("region = \"eu\"", "region = \"us\"", "node.region"),
    ("regions = [\"eu\"]", "regions = \"eu\"", "regions"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nsplit_above = 4", "cluster.split_above: 4 bytes is less than"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nsplit_above = \"big\"", "cluster.split_above: \"big\" is not a size"),
    ("heartbeat_ms = 75", "snapshot_rate = \"0\"", "raft.snapshot_rate"),
    ("heartbeat_ms = 75", "snapshot_rate = \"1GiB/h\"", "raft.snapshot_rate"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nshards_per_region = 0", "shards_per_region"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nshards_per_region = 101", "shards_per_region"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nshards_per_region = -1", "shards_per_region"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nshards_per_region = 1.5", "shards_per_region"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nshards_per_region = true", "shards_per_region"),
    ("regions = [\"eu\"]", "regions = [\"eu\"]\nshards_per_region = 99999999999999", "shards_per_region"),
    ("regions = [\"eu\"]", "regions = [\"eu\", \"eu\"]", "`eu` twice"),
    ("regions = [\"eu\"]", "regions = [\"eu\", \"\"]", "cluster.regions"),
    ("regions = [\"eu\"]", "regions = [\"eu\", \"a b\"]", "`a b`"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1\"", "cluster.peers.a"),
    ("a = \"127.0.0.1:1\"", "a = \"\"", "cluster.peers.a"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1:0\"", "cluster.peers.a"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1:70000\"", "cluster.peers.a"),
    ("a = \"127.0.0.1:1\"", "a = \"http://a:1\"", "cluster.peers.a"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1:1\"\nb = \"127.0.0.1:1\"", "cluster.peers.b"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1:1\"\n\"b/c\" = \"127.0.0.1:2\"", "`b/c`"),
    ("gateway = \"127.0.0.1:0\"", "gateway = \"127.0.0.1\"", "listen.gateway"),
    ("gateway = \"127.0.0.1:0\"", "gateway = \"\"", "listen.gateway"),
    ("gateway = \"127.0.0.1:0\"", "gateway = \":7400\"", "listen.gateway"),
    ("gateway = \"127.0.0.1:0\"", "gateway = \"::1:7400\"", "listen.gateway"),
    ("gateway = \"127.0.0.1:0\"", "gateway = \"127.0.0.1:65536\"", "listen.gateway"),
    ("gateway = \"127.0.0.1:0\"", "gateway = 7400", "listen.gateway"),
    ("node = \"127.0.0.1:0\"", "node = \"127.0.0.1:+1\"", "listen.node"),
    ("operations = \"127.0.0.1:0\"", "operations = \"no\"", "listen.operations"),
    (
        "node = \"127.0.0.1:0\"\noperations = \"127.0.0.1:0\"",
        "node = \"127.0.0.1:7401\"\noperations = \"127.0.0.1:7401\"",
        "listen.operations",
    ),
    ("operations = \"127.0.0.1:0\"", "operations = \"off\"\nweb = \"7404\"", "listen.web"),
    ("[telemetry]", "[tokens]\nissuer = \"http://id.example\"\n[telemetry]", "tokens.issuer"),
    ("[telemetry]", "[tokens]\nissuer = \"https://id.example/\"\n[telemetry]", "tokens.issuer"),
    ("[telemetry]", "[tokens]\nstatus_lists = true\n[telemetry]", "tokens.status_lists"),
    ("region = \"eu\"\n", "region = \"eu\"\nworker_threads = 1025\n", "worker_threads"),
    ("region = \"eu\"\n", "region = \"eu\"\nworker_threads = -1\n", "worker_threads"),
    ("/data\"", "/file/data\"", "node.data_dir"),
    ("/data\"", "/file\"", "node.data_dir"),
    ("heartbeat_ms = 75", "heartbeat_ms = 75.5", "heartbeat_ms"),
    ("heartbeat_ms = 75", "election_max_ms = 60001", "election_max_ms"),
    ("heartbeat_ms = 75", "election_max_ms = 9223372036854775807", "election_max_ms"),
    ("heartbeat_ms = 75", "heartbeat_ms = 9223372036854775807", "election_min_ms"),
    ("heartbeat_ms = 75", "snapshot_every_entries = 10000001", "snapshot_every_entries"),
    ("log = \"info\"", "log = \"info,kindred=loud\"", "telemetry.log"),
    ("mode = \"mutual\"\n", "", "mode"),
    ("mode = \"mutual\"", "mode = \"none\"", "`none`, expected `mutual` or `plaintext`"),
    ("mode = \"mutual\"", "mode = \"plaintext\"", "tls.certificate"),
    ("mode = \"mutual\"", "mode = \"mutual\"\nplaintext_role = \"operator\"", "tls.plaintext_role"),
    ("mode = \"mutual\"", "mode = \"mutual\"\nreload_interval_ms = 5", "tls.reload_interval_ms"),
    ("/tls/a.pem", "/tls/missing.pem", "missing.pem"),
    ("/tls/a.pem", "/tls/a.key", "a.key"),
    ("/tls/a.pem", "/tls/b.pem", "b.pem"),
    ("/tls/a.key", "/tls/b.key", "b.key"),
    ("/tls/ca.pem", "/tls/b.pem", "b.pem"),
    ("/keys\"", "/no-keys\"", "no-keys"),
    ("/keys\"", "/tls\"", "cluster.key_encryption_key"),
    ("handshake_ms = 5000", "handshake_ms = 1", "limits.handshake_ms"),
    ("handshake_ms = 5000", "request_bytes_max = 1000", "limits.request_bytes_max"),
    ("handshake_ms = 5000", "connections_max = 0", "limits.connections_max"),
    ("handshake_ms = 5000", "connection_max = 1", "connection_max"),
    ("heartbeat_ms = 75", "heartbeat_ms = \"often\"", "heartbeat_ms"),
    ("heartbeat_ms = 75", "heartbeat_ms = 0", "heartbeat_ms"),
    ("heartbeat_ms = 75", "heartbeat_ms = 200", "election_min_ms"),
    ("heartbeat_ms = 75", "election_max_ms = 250", "election_max_ms"),
    ("heartbeat_ms = 75", "snapshot_every_entries = 0", "snapshot_every_entries"),
    ("log = \"info\"", "log_format = \"xml\"", "log_format"),
    ("heartbeat_ms = 75", "heartbeat = 75", "raft.heartbeat `75` needs a unit"),
    ("heartbeat_ms = 75", "heartbeat = \"1500us\"", "raft.heartbeat: `1500us` must be a multiple of 1ms"),
    ("heartbeat_ms = 75", "heartbeat_ms = 75\nheartbeat = \"75ms\"", "same setting"),
    ("handshake_ms = 5000", "handshake = \"5m\"", "is 300000 (5m), but must be between 100 and 60000 (1m)"),
    ("a = \"127.0.0.1:1\"", "a = \"${HOST}:1\"", "cluster.peers.a"),
    // 192.0.2.0/24 is reserved for documentation, so no machine has this address.
    ("gateway = \"127.0.0.1:0\"", "gateway = \"192.0.2.1:0\"", "listen.gateway `192.0.2.1:0` cannot be bound"),
    (
        "gateway = \"127.0.0.1:0\"\nnode = \"127.0.0.1:0\"",
        "gateway = \"0.0.0.0:7401\"\nnode = \"127.0.0.1:7401\"",
        "already used by listen.node",
    ),
    ("log = \"info\"", "log = \"warning\"", "`warning`"),
    ("log = \"info\"", "log = \"inof,openraft=error\"", "`inof`"),
    ("log = \"info\"", "log = \"raft=debug\"", "`raft`"),
    ("name = \"a\"", "name = a", "kindred.toml"),
    ("name = \"a\"\n", "", "name"),
    ("[cluster.peers]\na = \"127.0.0.1:1\"\n", "", "peers"),
];

#[test]
fn invalid_configuration_exits_with_code_2() {
    let fixture = Fixture::new();
    let mut problems = Vec::new();
    for (original, replacement, expected) in INVALID_EDITS.iter().copied() {
        let text = fixture.valid_config().replace(original, replacement);
        assert_ne!(text, fixture.valid_config(), "`{original}` is not in the file");
        // A real start must reject everything that `--check` rejects.
        for arguments in [&["--check"][..], &[]] {
            let output = fixture.serve(&text, arguments, &[]);
            let stderr = String::from_utf8_lossy(&output.stderr);
            let is_one_line = stderr.trim().lines().count() == 1 || expected == "kindred.toml";
            if output.status.code() != Some(USAGE) || !stderr.contains(expected) || !is_one_line {
                problems.push(format!("{replacement:?} {arguments:?}: {}, {:?}", output.status, stderr.trim()));
            }
        }
    }
    assert!(problems.is_empty(), "\n  {}\n", problems.join("\n  "));
    assert!(!fixture.data().exists(), "a rejected configuration created the data directory");
}

#[test]
fn check_accepts_valid_configuration_without_starting() {
    let fixture = Fixture::new();
    let output = fixture.serve(&fixture.valid_config(), &["--check"], &[]);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("the configuration is valid"), "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
    assert!(!fixture.data().exists());
    let missing_file = serve(&fixture.dir.path().join("nowhere.toml"), &["--check"], &[]);
    assert_eq!(missing_file.status.code(), Some(USAGE), "{missing_file:?}");
}

/// Edits that leave the configuration usable: (text to replace, replacement, text that a warning must contain).
const DOUBTFUL_EDITS: &[(&str, &str, &str)] = &[
    ("a = \"127.0.0.1:1\"", "a = \"0.0.0.0:1\"", "cluster.peers.a `0.0.0.0:1` is unreachable"),
    ("a = \"127.0.0.1:1\"", "a = \"localhost:1\"\nb = \"b.invalid:1\"", "`localhost:1` is unreachable"),
    ("a = \"127.0.0.1:1\"", "a = \"a.invalid:1\"\nb = \"b.invalid:1\"", "but listen.node is `127.0.0.1:0`"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1:1\"\nb = \"0.0.0.0:2\"", "cluster.peers.b `0.0.0.0:2` is a wildcard"),
    ("a = \"127.0.0.1:1\"", "a = \"127.0.0.1:1\"\nb = \"127.0.0.256:2\"", "looks like an IPv4 address"),
    ("name = \"a\"", "name = \"a\"\naddress = \"[::]:1\"", "node.address `[::]:1`"),
    ("regions = [\"eu\"]", "regions = [\"eu\", \"us\"]", "no key for region `us`"),
    ("heartbeat_ms = 75", "heartbeat = \"1s\"\nelection_min = \"3s\"\nelection_max = \"6s\"", "counts as down"),
    ("heartbeat_ms = 75", "heartbeat_ms = 1\nelection_min_ms = 2", "raft.election_min_ms is 2"),
    ("heartbeat_ms = 75", "election_max_ms = 251", "split the vote"),
    ("heartbeat_ms = 75", "election_max = \"1m\"", "limits.call_ms is shorter than an election"),
    ("heartbeat_ms = 75", "election_max = \"9s\"\n[placement]\nreplace_after = \"5s\"", "placement.replace_after_ms"),
    ("handshake_ms = 5000", "call = \"5m\"", "limits.connection_grace_ms"),
    ("handshake_ms = 5000", "streams_per_connection_max = 1", "limits.streams_per_connection_max"),
    ("/data\"", "/$HOME\"", "used literally"),
    ("[telemetry]", "[tokens]\nissuer = \"https://a:b\"\n[telemetry]", "tokens.issuer"),
    ("[telemetry]", "[tokens]\nissuer = \"https://a\"\nstatus_lists = true\n[telemetry]", "listen.web is off"),
    ("[telemetry]", "[testing]\npoints = true\n[telemetry]", "testing.points"),
    ("[telemetry]", "[admission]\nlatency_factor = 8\n[telemetry]", "admission.latency_factor is 8"),
    ("log = \"info\"", "log = \"info,kindred-replica=debug\"", "`kindred-replica`"),
];

#[test]
fn doubtful_configuration_passes_with_a_warning() {
    let fixture = Fixture::new();
    let assert_warns = |text: &str, environment: &[(&str, &str)], expected: &str| {
        let output = fixture.serve(text, &["--check", "--output", "json"], environment);
        assert!(output.status.success(), "{expected}: {output:?}");
        let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(result["warnings"].to_string().contains(expected), "{expected}: {result}");
    };
    let valid = fixture.valid_config();
    for (original, replacement, expected) in DOUBTFUL_EDITS {
        assert_warns(&valid.replace(original, replacement), &[], expected);
    }
    assert_warns(&valid, &[("KINDRED_NODE_ZONE", "z")], "name it KINDRED_NODE__ZONE");
    let running = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    assert_warns(&valid, &[("KINDRED_LISTEN__GATEWAY", &running.local_addr().unwrap().to_string())], "is in use");
    let output = fixture.serve(&valid, &["--check"], &[("KINDRED_NODE_ZONE", "z")]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("warning: "), "{output:?}");
}

#[test]
fn wildcard_address_is_refused_if_a_peer_is_on_another_machine() {
    let fixture = Fixture::new();
    let text = fixture.valid_config().replace("a = \"127.0.0.1:1\"", "a = \"0.0.0.0:1\"\nb = \"192.0.2.1:1\"");
    let output = fixture.serve(&text, &["--check"], &[]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(USAGE) && stderr.contains("is a wildcard"), "{output:?}");
}

#[test]
fn unrelated_variable_need_not_be_utf8() {
    use std::os::unix::ffi::OsStrExt as _;
    let fixture = Fixture::new();
    std::fs::write(fixture.path("kindred.toml"), fixture.valid_config()).unwrap();
    for (name, code) in [("OWNER", 0), ("KINDRED_NODE__ZONE", USAGE)] {
        let mut command = kindred_tests::kindred().unwrap();
        command.args(["serve", "--check", "--config"]).arg(fixture.path("kindred.toml"));
        let output = command.env(name, std::ffi::OsStr::from_bytes(b"Z\xfcrich")).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}

#[test]
fn flags_take_durations_and_refuse_a_misspelt_log_level() {
    // `--help` ends the command once the flags before it have been parsed.
    for (arguments, code, expected) in [
        (["edge", "--failstatic", "12h"], 0, ""),
        (["edge", "--failstatic", "3600"], 0, ""),
        (["edge", "--failstatic", "2d"], USAGE, "between 1m and 1day"),
        (["edge", "--log", "warning"], USAGE, "the levels are"),
        (["dev", "--log", "warning"], USAGE, "the levels are"),
    ] {
        let output = kindred_tests::kindred().unwrap().args(arguments).arg("--help").output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.contains(expected), "{arguments:?}: {output:?}");
    }
}

#[test]
fn check_reads_the_files_of_the_backend_and_of_webhooks() {
    let fixture = Fixture::new();
    let path = |name: &str| fixture.path(name).display().to_string();
    std::fs::write(path("api-keys"), format!("\u{feff}app {}\r\n", "hush".repeat(8))).unwrap();
    std::fs::write(path("secret"), format!("whsec_{}\r\n", "hush".repeat(8))).unwrap();
    let config = format!(
        "{}[backend]\nkeys = {:?}\n[webhooks.app]\nurl = 'https://app.invalid'\nsecret = {:?}\nca = {:?}\n",
        fixture.valid_config(),
        path("api-keys"),
        path("secret"),
        path("tls/ca.pem")
    );
    for (variable, value, code, expected) in [
        ("BACKEND_KEY", "hush".to_owned(), 0, ""),
        ("BACKEND_KEYS", path("api-keys"), 0, "name it KINDRED_BACKEND__KEYS"),
        ("BACKEND__KEYS", path("secret"), USAGE, "line 1: expected a name and a key"),
        ("BACKEND__KEYS", path("missing"), USAGE, "backend.keys: "),
        ("WEBHOOKS__APP__SECRET", path("api-keys"), USAGE, "line 1: expected `whsec_`"),
        ("WEBHOOKS__APP__SECRET", "whsec_hush".to_owned(), USAGE, "put it in a file"),
        ("WEBHOOKS__APP__URL", "ftp://ann:hush@app.invalid".to_owned(), USAGE, "webhooks.app.url: "),
        ("WEBHOOKS__APP__CA", path("file"), USAGE, "`ca` has no PEM certificate"),
    ] {
        let environment = [("KINDRED_LISTEN__BACKEND", "127.0.0.1:0"), (&format!("KINDRED_{variable}"), &value)];
        let output = fixture.serve(&config, &["--check"], &environment);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.contains(expected), "{variable}: {output:?}");
        assert!(!stderr.contains("hush") && !stderr.contains("KINDRED_BACKEND_KEY "), "{stderr}");
    }
}

#[test]
fn the_environment_overrides_the_file_and_flags_override_both() {
    let fixture = Fixture::new();
    let stderr = |arguments: &[&str], environment: &[(&str, &str)]| {
        let output = fixture.serve(&fixture.valid_config(), &[&["--check"], arguments].concat(), environment);
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for (environment, expected) in [
        (("KINDRED_NODE__NAME", "z"), "`z`"),
        (("KINDRED_NODE__REGION", "mars"), "`mars`"),
        (("KINDRED_RAFT__HEARTBEAT_MS", "0"), "heartbeat_ms"),
        (("KINDRED_RAFT__HEARTBEATS_MS", "75"), "heartbeats_ms"),
        (("KINDRED_CLUSTER__SHARDS_PER_REGION", "many"), "shards_per_region"),
        (("KINDRED_CLUSTER__KEY_ENCRYPTION_KEY", "/no/keys"), "/no/keys"),
        (("KINDRED_COLOUR__OF_SKY", "blue"), "colour"),
    ] {
        let (code, text) = stderr(&[], &[environment]);
        assert!(code == Some(USAGE) && text.contains(expected), "{environment:?}: {code:?} {text}");
    }
    let (code, text) = stderr(&["--name", "a"], &[("KINDRED_NODE__NAME", "z")]);
    assert_eq!(code, Some(0), "the flag wins: {text}");
    let (code, text) = stderr(&["--name", "y"], &[("KINDRED_NODE__NAME", "a")]);
    assert!(code == Some(USAGE) && text.contains("`y`"), "the flag wins: {code:?} {text}");
    // Variables that stand for CLI flags are not configuration keys.
    let (code, text) = stderr(&[], &[("KINDRED_ADDRESS", "127.0.0.1:1"), ("KINDRED_RAFT__HEARTBEAT_MS", "50")]);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn missing_tls_section_error_lists_the_options() {
    let fixture = Fixture::new();
    let text = fixture.valid_config();
    let before = text.find("[tls]").unwrap();
    let after = text.find("[limits]").unwrap();
    let output = fixture.serve(&[&text[..before], &text[after..]].concat(), &[], &[]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(USAGE), "{stderr}");
    for word in ["[tls]", "mode = \"mutual\"", "mode = \"plaintext\"", "certificate", "kindred certificates"] {
        assert!(stderr.contains(word), "{word}: {stderr}");
    }
}

#[test]
fn certificate_of_another_identity_is_refused() {
    let fixture = Fixture::new();
    let with = |holder: &str| fixture.valid_config().replace("/tls/a.", &format!("/tls/{holder}."));
    for holder in ["b", "gateway", "operator"] {
        let output = fixture.serve(&with(holder), &["--check"], &[]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(USAGE) && stderr.contains("/node/a"), "{holder}: {output:?}");
    }
}

#[test]
fn invalid_key_file_is_refused_without_leaking_it() {
    use std::os::unix::fs::PermissionsExt as _;
    let fixture = Fixture::new();
    // A bare key without the header line.
    let key = kindred_core::id::hex(&[5; 32]);
    std::fs::write(fixture.path("keys"), format!("{key}\n")).unwrap();
    let assert_refused = |expected: &str| {
        let output = fixture.serve(&fixture.valid_config(), &["--check"], &[]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(USAGE) && stderr.contains(expected), "{output:?}");
        assert!(!stderr.contains(&key), "{stderr}");
    };
    assert_refused("kindred-key-encryption-keys 1");
    std::fs::set_permissions(fixture.path("keys"), std::fs::Permissions::from_mode(0o644)).unwrap();
    assert_refused("chmod 600");
}
