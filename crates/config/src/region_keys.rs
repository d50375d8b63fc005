//! The file of per-region key-encryption keys (docs/reference/file-formats.md), and `kindred keys`.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use kindred_client::env;
use kindred_core::crypto::region_keys::ANY_REGION;
use kindred_core::env::Env;
use kindred_core::id::{hex, unhex};
use kindred_node::vault::Keks;
use kindred_process::output::Output;
use serde_json::json;

use crate::{Cluster, check_name};

/// First line of the file; the number is the format version.
const HEAD: &str = "kindred-key-encryption-keys 1";
const HEAD_PREFIX: &str = "kindred-key-encryption-keys ";
const FILE_BYTES_MAX: u64 = 64 << 10;
/// Maximum keys per region: one that encrypts, plus older ones that are still needed to decrypt.
const KEYS_MAX: usize = 4;

fn check_region(key: &str, region: &str) -> anyhow::Result<()> {
    if region == ANY_REGION { Ok(()) } else { check_name(key, region) }
}

/// Contents of a key file. It holds secrets, so it does not implement `Debug`.
#[derive(Clone, Default)]
pub struct KekFile {
    /// Region names and keys, in file order. A region's first key encrypts; all of its keys decrypt.
    keys: Vec<(String, [u8; 32])>,
}

impl KekFile {
    pub fn generate(regions: &[String], env: &Env) -> Self {
        Self { keys: regions.iter().map(|region| (region.clone(), env.random())).collect() }
    }

    /// Reads a node's keys. They may include regions that its configuration does not list.
    pub fn for_node(cluster: &Cluster) -> anyhow::Result<Self> {
        Self::read(&cluster.key_encryption_key).context("cluster.key_encryption_key")
    }

    /// Reads a key file. Fails if other users can access it.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let file_name = path.display();
        let metadata = std::fs::metadata(path).with_context(|| {
            format!("cannot read {file_name} (`kindred keys new` creates this file, once per cluster)")
        })?;
        if metadata.is_dir() {
            bail!("{file_name} is a directory; give the path of the key file");
        }
        let mode = metadata.permissions().mode() & 0o777;
        // Kubernetes mounts secrets for non-root processes as root-owned and group-readable.
        let forbidden = if metadata.uid() == 0 { 0o037 } else { 0o077 };
        if mode & forbidden != 0 {
            bail!("{file_name} is accessible to other users (mode {mode:04o}); run: chmod 600 {file_name}");
        }
        if metadata.len() > FILE_BYTES_MAX {
            bail!("{file_name} is not a key file: it is larger than {FILE_BYTES_MAX} bytes");
        }
        let text = kindred_process::text_file::read_lossy(path).with_context(|| file_name.to_string())?;
        Self::parse(&text).with_context(|| file_name.to_string())
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let lines = text.lines().map(str::trim).zip(1..);
        let mut lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let head = lines.next().map(|(line, _)| line.split_whitespace().collect::<Vec<_>>().join(" "));
        match head.as_deref() {
            Some(HEAD) => {}
            Some(other) if other.strip_prefix(HEAD_PREFIX).is_some_and(|version| version.parse::<u32>().is_ok()) => {
                bail!("unsupported format `{other}`; this version reads `{HEAD}`")
            }
            Some(other) if other.starts_with(HEAD_PREFIX) => {
                bail!("the first line must be only `{HEAD}`; if the file has lost its line breaks, copy it again")
            }
            // Do not quote the line: it may be a secret.
            _ => bail!(
                "the first line must be `{HEAD}`; to convert a file with one key for all regions, add that line and \
                 then a `region key` line for each region"
            ),
        }
        let mut file = Self::default();
        for (line, number) in lines {
            file.parse_line(line).with_context(|| format!("line {number}"))?;
        }
        Ok(file)
    }

    fn parse_line(&mut self, line: &str) -> anyhow::Result<()> {
        let words: Vec<_> = line.split_whitespace().collect();
        if crate::legacy::is_bootstrap_deadline(&words) {
            return Ok(());
        }
        let key = words.get(1).and_then(|word| unhex(word)).and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
        let (&[region, _], Some(key)) = (&words[..], key) else {
            bail!("malformed line; expected `region key`, with a key of 64 hex digits");
        };
        check_region("region", region)?;
        if self.keys_of(region).any(|known| *known == key) {
            bail!("region `{region}` has the same key twice");
        }
        if self.keys_of(region).count() == KEYS_MAX {
            bail!("region `{region}` has more than {KEYS_MAX} keys");
        }
        self.keys.push((region.to_owned(), key));
        Ok(())
    }

    /// The content of the file, with its secrets.
    pub fn text(&self) -> String {
        let mut text = format!("{HEAD}\n# Secret. Copy only to nodes that may lead shards of these regions.\n");
        self.keys.iter().for_each(|(region, key)| text.push_str(&format!("{region} {}\n", hex(key))));
        text
    }

    /// Writes a new, owner-only file. Fails if `path` exists.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        kindred_process::files::write_secret(path, &self.text())
    }

    /// Returns the distinct region names, sorted.
    pub fn regions(&self) -> Vec<&str> {
        let mut regions: Vec<_> = self.keys.iter().map(|(region, _)| region.as_str()).collect();
        regions.sort_unstable();
        regions.dedup();
        regions
    }

    pub fn has_key_for(&self, region: &str) -> bool {
        self.keys_of(region).chain(self.keys_of(ANY_REGION)).next().is_some()
    }

    pub fn keks(&self) -> Keks {
        Keks::new(self.keys.iter().map(|(region, key)| (region.as_str(), key)))
    }

    fn keys_of(&self, region: &str) -> impl Iterator<Item = &[u8; 32]> {
        self.keys.iter().filter(move |(key_region, _)| key_region == region).map(|(_, key)| key)
    }

    /// Adds the first key of `region`.
    fn add(&mut self, region: &str, env: &Env) -> anyhow::Result<()> {
        check_region("--regions", region)?;
        if self.keys_of(region).next().is_some() {
            bail!("the file already has a key for region `{region}`; to replace it, run `kindred keys change`");
        }
        self.keys.push((region.to_owned(), env.random()));
        Ok(())
    }

    /// Adds a new encryption key for `region`. Its existing keys still decrypt.
    fn change(&mut self, region: &str, env: &Env) -> anyhow::Result<()> {
        if self.keys_of(region).count() == KEYS_MAX {
            bail!("region `{region}` already has {KEYS_MAX} keys; run `kindred keys remove --old` first");
        }
        let first = self.keys.iter().position(|(key_region, _)| key_region == region);
        let first = first.with_context(|| format!("the file has no key for region `{region}`"))?;
        self.keys.insert(first, (region.to_owned(), env.random()));
        Ok(())
    }

    /// Removes all keys of `region`, or only its decrypt-only keys.
    fn remove(&mut self, region: &str, is_old_only: bool) -> anyhow::Result<()> {
        let kept = self.keys_of(region).next().filter(|_| is_old_only).copied();
        let before = self.keys.len();
        self.keys.retain(|(key_region, key)| key_region != region || Some(*key) == kept);
        if self.keys.len() == before {
            bail!("the file has no {}key for region `{region}`", if is_old_only { "old " } else { "" });
        }
        Ok(())
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// Generate keys for the regions of a new cluster.
    ///
    /// It also writes FILE.bootstrap, with which nodes form one cluster without `kindred ctl init`.
    New {
        /// Region names, comma-separated. `*` names the key of every region that has none of its own.
        #[arg(long, value_delimiter = ',', required = true)]
        regions: Vec<String>,
        /// File to write; must not exist.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Add keys for regions that have none, before `kindred ctl region add`.
    ///
    /// Run it once, and give the same new keys to every node that may lead the regions' shards.
    Add {
        /// Region names, comma-separated. `*` names the key of every region that has none of its own.
        #[arg(long, value_delimiter = ',', required = true)]
        regions: Vec<String>,
        /// Key file to read.
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// File to write; must not exist.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Write a new bootstrap permit, with which these keys can form one cluster within 24 hours.
    Extend {
        /// Key file beside which to write it.
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Add a new key for some regions; their previous keys can still decrypt.
    Change {
        /// Region names, comma-separated. `*` names the key of every region that has none of its own.
        #[arg(long, value_delimiter = ',', required = true)]
        regions: Vec<String>,
        /// Key file to read.
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// File to write; must not exist.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Remove the keys of some regions. Use this for nodes that must not lead their shards.
    Remove {
        /// Region names, comma-separated. `*` names the key of every region that has none of its own.
        #[arg(long, value_delimiter = ',', required = true)]
        regions: Vec<String>,
        /// Remove only the keys that `change` has superseded.
        #[arg(long)]
        old: bool,
        /// Key file to read.
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// File to write; must not exist.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
}

#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
}

pub fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    let env = env::real();
    let is_new = matches!(command, Command::New { .. });
    let (file, out) = match command {
        Command::New { regions, out } => {
            for (index, region) in regions.iter().enumerate() {
                check_region("--regions", region)?;
                if regions[..index].contains(region) {
                    bail!("--regions lists `{region}` twice");
                }
            }
            (KekFile::generate(&regions, &env), out)
        }
        Command::Extend { file } => {
            let regions = json!(KekFile::read(&file)?.regions());
            crate::bootstrap_permit::write(&file, &env)?;
            let text = format!("{}: an empty node that starts within 24 hours may form one cluster", file.display());
            return output.print(&json!({ "out": file, "regions": regions }), text);
        }
        Command::Add { regions, from, out } => {
            let mut file = KekFile::read(&from)?;
            regions.iter().try_for_each(|region| file.add(region, &env)).with_context(|| from.display().to_string())?;
            (file, out)
        }
        Command::Change { regions, from, out } => {
            let mut file = KekFile::read(&from)?;
            regions
                .iter()
                .try_for_each(|region| file.change(region, &env))
                .with_context(|| from.display().to_string())?;
            (file, out)
        }
        Command::Remove { regions, old, from, out } => {
            let mut file = KekFile::read(&from)?;
            regions
                .iter()
                .try_for_each(|region| file.remove(region, old))
                .with_context(|| from.display().to_string())?;
            (file, out)
        }
    };
    file.write(&out)?;
    if is_new {
        crate::bootstrap_permit::write(&out, &env)?;
    }
    let text = format!("{}: saved with keys for {}", out.display(), file.regions().join(", "));
    output.print(&json!({ "out": out, "regions": file.regions() }), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(keys: &[(&str, u8)]) -> KekFile {
        let keys = keys.iter().map(|(region, byte)| ((*region).to_owned(), [*byte; 32])).collect();
        KekFile { keys }
    }

    fn parse_error(text: &str) -> String {
        format!("{:#}", KekFile::parse(text).err().unwrap())
    }

    #[test]
    fn file_round_trips() {
        let written = file(&[("eu", 1), ("us", 2), ("eu", 3)]);
        assert_eq!(KekFile::parse(&written.text()).unwrap().keys, written.keys);
        assert_eq!(written.regions(), ["eu", "us"]);
        let bare = format!("{HEAD}\n");
        assert!(KekFile::parse(&bare).unwrap().keys.is_empty(), "a node that leads no shard needs no key");
    }

    #[test]
    fn file_is_read_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys");
        let written = file(&[("eu", 1), ("us", 2)]);
        written.write(&path).unwrap();
        let indented = written.text().replace('\n', "\n  ").into_bytes();
        for bytes in kindred_test_support::saved_forms(&written.text()).into_iter().chain([indented]) {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(KekFile::read(&path).unwrap().text(), written.text());
        }
    }

    #[test]
    fn malformed_file_is_rejected_without_leaking_keys() {
        let key = "5ec2e7".repeat(11);
        let line = |line: &str| format!("{HEAD}\n{line}\n");
        let good = format!("eu {}", &key[..64]);
        for (text, message) in [
            (key[..64].to_owned(), "one key for all regions"),
            (String::new(), HEAD),
            ("kindred-key-encryption-keys 2\n".to_owned(), "kindred-key-encryption-keys 2"),
            (line("eu"), "line 2: malformed line; expected `region key`"),
            (format!("{HEAD} {good}"), "line breaks"),
            (line(&format!("eu {}", &key[..62])), "64 hex digits"),
            (line(&format!("eu = {}", &key[..64])), "64 hex digits"),
            (line(&format!("e/u {}", &key[..64])), "`e/u`"),
            (line(&format!("{good}\n{good}")), "the same key twice"),
        ] {
            let error = parse_error(&text);
            assert!(error.contains(message) && !error.contains("5ec2e7"), "{error}");
        }
        let many: Vec<_> = (0..5).map(|byte| ("eu", byte)).collect();
        assert!(parse_error(&file(&many).text()).contains("more than 4"));
    }

    #[test]
    fn change_prepends_key_and_keeps_old_until_removed() {
        let env = env::real();
        let mut changed = file(&[("us", 2), ("eu", 1)]);
        changed.change("eu", &env).unwrap();
        let [fresh, old]: [[u8; 32]; 2] = changed.keys_of("eu").copied().collect::<Vec<_>>().try_into().unwrap();
        assert!(old == [1; 32] && fresh != old && changed.keys_of("us").eq([&[2; 32]]));
        changed.remove("eu", true).unwrap();
        assert!(changed.keys_of("eu").eq([&fresh]) && changed.remove("eu", true).is_err());
        changed.remove("eu", false).unwrap();
        assert_eq!(changed.regions(), ["us"]);
        assert!(changed.change("eu", &env).is_err() && changed.remove("eu", false).is_err());
    }

    #[test]
    fn added_keys_and_the_wildcard_leave_the_others_alone() {
        let env = env::real();
        let mut added = file(&[("eu", 1)]);
        assert!(added.add("eu", &env).is_err() && added.add("u*", &env).is_err());
        added.add("us", &env).unwrap();
        assert!(added.has_key_for("us") && !added.has_key_for("ap"));
        added.add("*", &env).unwrap();
        added.change("*", &env).unwrap();
        let mut read = KekFile::parse(&added.text()).unwrap();
        assert!(read.has_key_for("ap") && read.keys_of("eu").eq([&[1; 32]]));
        read.remove("*", false).unwrap();
        assert_eq!(read.regions(), ["eu", "us"]);
    }

    #[test]
    fn a_bootstrap_deadline_of_an_earlier_release_is_dropped() {
        let current = file(&[("eu", 1)]).text();
        let earlier = current.replace("\neu ", "\nfounds until 1800000000\neu ");
        assert_ne!(earlier, current);
        assert_eq!(KekFile::parse(&earlier).unwrap().text(), current);
    }

    #[test]
    fn world_readable_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys");
        file(&[("eu", 1)]).write(&path).unwrap();
        assert!(KekFile::read(&path).is_ok() && file(&[("eu", 1)]).write(&path).is_err());
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o604)).unwrap();
        let message = format!("{:#}", KekFile::read(&path).err().unwrap());
        assert!(message.contains("chmod 600"), "{message}");
    }
}
