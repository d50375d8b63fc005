//! The file format, and locations in a directory. `tests/tests/cluster/backup/` uses S3 and real clusters.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Write as _;
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use kindred_backup::framing::parse_unauthenticated;
use kindred_backup::{
    Backup, BackupKey, Error, IDENTITIES_MAX, Location, MESSAGE_BYTES_MAX, Manifest, Name, PART_BYTES, Part, PartKind,
    PartName, Reader, Restore, RestorePlan, S3Settings, Writer,
};
use kindred_core::id::ClusterId;
use kindred_test_support::allocation::within;
use kindred_test_support::fuzz::{self, Random};

const CLUSTER: ClusterId = ClusterId([7; 16]);

fn name(time_ms: u64) -> Name {
    Name { time_ms, cluster: CLUSTER, incarnation: 0 }
}

fn new_key() -> BackupKey {
    BackupKey::parse(&BackupKey::generate()).unwrap()
}

/// Data that does not compress.
fn noise(bytes: usize) -> Vec<u8> {
    let mut random = Random::new(bytes as u64);
    std::iter::repeat_with(|| random.next().to_le_bytes()).flatten().take(bytes).collect()
}

fn file(key: &BackupKey, name: Name, messages: &[Vec<u8>]) -> Vec<u8> {
    let mut writer = Writer::create(Vec::new(), &key.node_key(), &name).unwrap();
    messages.iter().for_each(|message| writer.write(message).unwrap());
    writer.finish().unwrap()
}

fn messages(reader: Result<Reader<'_>, Error>) -> Result<Vec<Vec<u8>>, Error> {
    reader?.map(|message| Ok(message?.to_vec())).collect()
}

fn save(location: &Location, key: &BackupKey, name: Name, messages: &[Vec<u8>]) -> Backup {
    let mut upload = location.upload(name).unwrap();
    upload.write_all(&file(key, name, messages)).unwrap();
    upload.publish().unwrap()
}

fn open(directory: &Path) -> Location {
    Location::open_or_create(directory.to_str().unwrap(), &S3Settings::default()).unwrap()
}

fn times(location: &Location) -> Vec<u64> {
    location.list().unwrap().backups.iter().map(|backup| backup.name.time_ms).collect()
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, text: &str) {
    let error = result.err().expect("an error").to_string();
    assert!(error.contains(text), "{error}");
}

#[test]
fn messages_are_compressed_and_come_back_unchanged() {
    let key = new_key();
    let written = [Vec::new(), noise(100_000), vec![0; 1 << 20]];
    let bytes = file(&key, name(1), &written);
    assert!((100_000..110_000).contains(&bytes.len()), "{}", bytes.len());
    assert!(messages(Reader::open(&bytes[..], &key, &name(1))).unwrap() == written);
    let mut writer = Writer::create(Vec::new(), &key.node_key(), &name(1)).unwrap();
    assert_fails(writer.write(&vec![0; MESSAGE_BYTES_MAX + 1]), "the limit is");
}

#[test]
fn truncated_altered_and_extended_files_are_refused() {
    let key = new_key();
    let bytes = file(&key, name(1), &[noise(70_000)]);
    let check = |bytes: &[u8]| assert!(messages(Reader::open(bytes, &key, &name(1))).unwrap_err().is_bad_file());
    let header = bytes.windows(5).position(|window| window == b"\n--- ").unwrap() + 49;
    // The ends of age's header, nonce and first chunk, then places all over the file.
    let boundaries = [0, header, header + 16, header + 16 + 65_552, bytes.len() - 1];
    for at in boundaries.into_iter().chain((1..header).step_by(211)).chain((header..bytes.len()).step_by(9_001)) {
        check(&bytes[..at]);
        let mut altered = bytes.clone();
        altered[at] ^= 4;
        check(&altered);
    }
    check(&[&bytes[..], &[0]].concat());
}

#[test]
fn a_header_without_end_is_not_read_into_memory() {
    let endless = std::io::Read::chain(&b"age-encryption.org/v1\n-> "[..], std::io::repeat(b'a'));
    assert_fails(Reader::open(endless, &new_key(), &name(1)), "truncated or was altered");
}

#[test]
fn the_public_key_is_not_enough_to_make_or_change_a_backup() {
    let identity = age::pq::Identity::generate();
    let key = BackupKey::parse(identity.to_string().expose_secret()).unwrap();
    let plaintext = age::decrypt(&identity, &file(&key, name(1), &[noise(20), noise(21)])).unwrap();
    let read = |plaintext: &[u8], name| {
        let encrypted = age::encrypt(&identity.to_public(), plaintext).unwrap();
        messages(Reader::open(&encrypted[..], &key, &name))
    };
    assert_eq!(read(&plaintext, name(1)).unwrap().len(), 2, "age alone notices nothing");

    let end_of =
        |start: usize| start + 37 + u32::from_be_bytes(*plaintext[start + 1..].first_chunk().unwrap()) as usize;
    let first = end_of(19);
    let second = end_of(end_of(19));
    let without_first = [&plaintext[..first], &plaintext[second..]].concat();
    let renamed = [&plaintext[..24], name(2).to_string().as_bytes(), &plaintext[first - 32..]].concat();
    let mut changed = plaintext.clone();
    changed[first + 15] ^= 1;
    for (forged, name) in [(without_first, name(1)), (renamed, name(2)), (changed, name(1))] {
        let (parsed, mut parts) = parse_unauthenticated(&forged).unwrap();
        assert!(parsed == name && parts.all(|part| part.is_ok()), "only the tags are wrong");
        assert_fails(read(&forged, name), "not written with the secret backup key");
    }
    assert_fails(read(&plaintext[..end_of(second)], name(1)), "ends early");
    assert_fails(read(&[&plaintext[..], &[0]].concat(), name(1)), "continues after its end");
    assert_fails(read(&plaintext, name(2)), &format!("renamed from {}", name(1)));
    assert_fails(read(b"kindred-backup\n\0\0\0\x03", name(1)), "format version 3");
}

#[test]
fn the_first_key_encrypts_and_all_decrypt() {
    let old = BackupKey::generate();
    let new = BackupKey::generate();
    let [both, old, new] = [format!("{new}\n{old}"), old, new].map(|text| BackupKey::parse(&text).unwrap());
    let before = file(&old, name(1), &[]);
    let after = file(&both, name(1), &[]);
    let read = |bytes: &[u8], key| messages(Reader::open(bytes, key, &name(1)));
    assert!(read(&before, &both).is_ok() && read(&after, &new).is_ok());
    assert_fails(read(&after, &old), "another key");
}

#[test]
fn a_wrong_key_file_is_explained_without_quoting_it() {
    let text = BackupKey::generate();
    for (text, problem) in [
        ("# nothing\n", "no key"),
        (&text[..text.len() - 5], "line 2 is an incomplete"),
        ("AGE-SECRET-KEY-1QQQQ", "X25519"),
        ("age1pq1qqqq", "public key"),
        ("kindred-key-encryption-keys 1\n", "key-encryption key file"),
        (text.repeat(IDENTITIES_MAX + 1).as_str(), "more than 16"),
    ] {
        let error = BackupKey::parse(text).err().unwrap().to_string();
        assert!(error.contains(problem) && !error.contains("PQ-1"), "{error}");
    }
}

#[test]
fn a_name_has_one_spelling_even_when_fuzzed() {
    let text = "2026-11-27T20-46-16.005Z_07070707070707070707070707070707_16.kindred.age";
    assert_eq!(text.parse::<Name>().unwrap(), Name { incarnation: 16, ..name(1_795_812_376_005) });
    for other in [text.replace("_16", "_016"), format!("../{text}"), format!("{text}#1"), text.replace(".005", "")] {
        assert!(other.parse::<Name>().is_err(), "{other}");
    }
    fuzz::run_text(1, &[text], 5_000, |text| {
        assert!(text.parse::<Name>().ok().is_none_or(|name| name.to_string() == text));
    });
}

#[test]
fn the_framing_parser_survives_fuzzing_in_bounded_memory() {
    let identity = age::pq::Identity::generate();
    let key = BackupKey::parse(identity.to_string().expose_secret()).unwrap();
    let sample = age::decrypt(&identity, &file(&key, name(1), &[noise(40), vec![1; 300]])).unwrap();
    let mut intact = 0;
    let mut refused = 0;
    let parse = |bytes: &[u8]| parse_unauthenticated(bytes).is_ok_and(|(_, mut parts)| parts.all(|part| part.is_ok()));
    assert!(parse(&sample));
    fuzz::run(2, vec![sample], 3_000, |bytes| {
        // DEFLATE expands a byte to at most 1,032, in a vector that doubles.
        let is_intact = within(4_096, bytes, || parse(bytes));
        assert!(!is_intact || !parse(&bytes[..bytes.len() - 1]), "a truncated file is accepted");
        *if is_intact { &mut intact } else { &mut refused } += 1;
    });
    assert!(intact > 0 && refused > 0, "{intact} {refused}");
}

#[test]
fn an_upload_is_invisible_until_published_and_removed_if_dropped() {
    let root = tempfile::tempdir().unwrap();
    let key = new_key();
    let directory = root.path().join("not/yet é #1");
    let location = open(&directory);
    let mut upload = location.upload(name(1)).unwrap();
    upload.write_all(&vec![1; PART_BYTES + 1]).unwrap();
    assert!(times(&location).is_empty());
    drop(upload);
    assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);

    let written = [noise(PART_BYTES), noise(500_000)];
    let backup = save(&location, &key, name(2), &written);
    assert_eq!(location.list().unwrap().backups, [backup]);
    assert!(messages(location.read(&backup, &key)).unwrap() == written);
}

#[test]
fn a_local_copy_does_not_change_with_the_backup() {
    let root = tempfile::tempdir().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let key = new_key();
    let location = open(root.path());
    let backup = save(&location, &key, name(1), &[noise(200_000)]);
    let mut copy = location.copy(&backup, scratch.path(), &mut |_| {}).unwrap();
    let first = messages(copy.read(&key)).unwrap();
    std::fs::write(root.path().join(name(1).to_string()), noise(backup.bytes as usize)).unwrap();
    assert_fails(location.read(&backup, &key), "no valid age header");
    assert!(messages(copy.read(&key)).unwrap() == first);
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 0, "the copy has no name");
}

#[test]
fn pruning_deletes_only_authentic_older_backups_of_the_cluster() {
    let root = tempfile::tempdir().unwrap();
    let key = new_key();
    let location = open(root.path());
    for time in [2, 3, 4, 7, 8] {
        save(&location, &key, name(time), &[]);
    }
    save(&location, &key, Name { cluster: ClusterId([8; 16]), ..name(1) }, &[]);
    save(&location, &new_key(), name(5), &[]);
    std::fs::copy(root.path().join(name(2).to_string()), root.path().join(name(6).to_string())).unwrap();
    std::fs::write(root.path().join("notes.txt"), "mine").unwrap();
    location.record(Restore { backup: name(2), incarnation: 16 }).unwrap();

    let pruned = location.prune(&name(7), 2, &key).unwrap();
    assert_eq!((pruned.deleted, pruned.ignored), (vec![name(3), name(2)], vec![name(6), name(5)]));
    assert_eq!(times(&location), [1, 4, 5, 6, 7, 8]);
    assert!(root.path().join("notes.txt").exists() && location.list().unwrap().restores.len() == 1);
}

#[test]
fn pruning_spares_the_last_attachment_for_a_month() {
    let root = tempfile::tempdir().unwrap();
    let key = new_key();
    let location = open(root.path());
    let name = |days: u64| name(days * 86_400_000);
    for day in [1, 2, 3, 4, 32] {
        save(&location, &key, name(day), &[]);
    }
    for backup in [name(1), name(2)] {
        location.write_part(PartName { backup, shard: 0, kind: PartKind::Attachment }, &key).unwrap().finish().unwrap();
    }
    assert_eq!(location.prune(&name(4), 1, &key).unwrap().deleted, [name(3), name(1)]);
    assert_eq!(location.prune(&name(32), 1, &key).unwrap().deleted, [name(4), name(2)]);
}

#[test]
fn backups_and_markers_show_the_incarnations_in_use() {
    let root = tempfile::tempdir().unwrap();
    let location = open(root.path());
    let latest = |cluster| location.list().unwrap().latest_incarnation(cluster);
    save(&location, &new_key(), Name { incarnation: 3, ..name(1) }, &[]);
    assert_eq!(latest(CLUSTER), 3);
    location.reserve(CLUSTER, 19).unwrap();
    assert_fails(location.reserve(CLUSTER, 19), "another restore");
    assert_eq!((latest(CLUSTER), latest(ClusterId([8; 16]))), (19, 0));
    assert!(location.list().unwrap().restores.is_empty(), "a reservation is not a completed restore");
}

fn write_part(location: &Location, key: &BackupKey, name: PartName, message: &[u8]) -> Part {
    let mut writer = location.write_part(name, key).unwrap();
    writer.write(message).unwrap();
    writer.finish().unwrap()
}

/// Writes the parts of two shards, but not their manifest.
fn write_parts(location: &Location, key: &BackupKey, backup: Name) -> Manifest {
    let names = [1, 100].map(|shard| [PartKind::Records, PartKind::Index].map(|kind| PartName { backup, shard, kind }));
    let parts = names.as_flattened().iter().map(|name| write_part(location, key, *name, &noise(50))).collect();
    Manifest { name: backup, parts, messages: vec!["header".into()] }
}

#[test]
fn a_part_is_accepted_only_if_it_is_the_one_in_the_manifest() {
    let root = tempfile::tempdir().unwrap();
    let key = new_key();
    let location = open(root.path());
    let manifest = write_parts(&location, &key, name(1));
    assert!(times(&location).is_empty() && location.list().unwrap().unfinished().contains(&name(1)));
    let backup = location.write_manifest(&manifest, &key).unwrap();
    assert_eq!(location.manifest(&backup, &key).unwrap().as_ref(), Some(&manifest));
    assert_eq!(location.manifest(&save(&location, &key, name(2), &[]), &key).unwrap(), None);

    let part = *manifest.part(100, PartKind::Records).unwrap();
    let read = || {
        location.list()?.check_parts(&manifest)?;
        location.read_part(&part, &key)?.collect::<Result<Vec<_>, _>>()
    };
    assert_eq!(read().unwrap(), [noise(50)]);
    let path = root.path().join(part.name.to_string());
    let original = std::fs::read(&path).unwrap();
    // age pads its header randomly, so a substitute is read with its own size.
    let read_substitute = |bytes| location.read_part(&Part { bytes, ..part }, &key)?.collect::<Result<Vec<_>, _>>();
    let index = root.path().join(PartName { kind: PartKind::Index, ..part.name }.to_string());
    assert_fails(read_substitute(std::fs::copy(index, &path).unwrap()), "renamed from");
    assert_fails(read_substitute(write_part(&location, &key, part.name, b"other").bytes), "checksum differs");
    assert_fails(read_substitute(write_part(&location, &new_key(), part.name, &noise(50)).bytes), "another backup");
    let mut altered = original.clone();
    *altered.last_mut().unwrap() ^= 1;
    std::fs::write(&path, altered).unwrap();
    assert_fails(read(), &format!("{}: a part of it does not decrypt", part.name));
    std::fs::write(&path, &original[1..]).unwrap();
    assert_fails(read(), "bytes instead of");
    std::fs::remove_file(&path).unwrap();
    assert_fails(read(), &format!("{}: it is missing", part.name));
}

#[test]
fn pruning_counts_only_complete_backups_and_removes_unfinished_ones() {
    let root = tempfile::tempdir().unwrap();
    let key = new_key();
    let location = open(root.path());
    let name = |days: u64| name(days * 86_400_000);
    let running = write_parts(&location, &key, Name { time_ms: name(4).time_ms + 1, ..name(4) });
    let manifests = [1, 2, 3, 4, 5, 6].map(|time| write_parts(&location, &key, name(time)));
    for time in [1, 2, 3, 5] {
        location.write_manifest(&manifests[time - 1], &key).unwrap();
    }
    location.delete_part(&manifests[2].parts[0].name).unwrap();
    let staged = [3, 5].map(|at| root.path().join(format!("{}#1", manifests[at].parts[0].name)));
    staged.iter().for_each(|path| std::fs::write(path, "").unwrap());

    let pruned = location.prune(&name(5), 2, &key).unwrap();
    assert_eq!([pruned.deleted, pruned.ignored, pruned.unfinished], [[name(1)], [name(3)], [name(4)]]);
    let listing = location.list().unwrap();
    assert_eq!([1, 2, 3, 4, 5, 6].map(|time| listing.parts_of(name(time)).count()), [0, 4, 3, 0, 4, 4]);
    assert_eq!(staged.map(|path| path.exists()), [false, true], "a later save may still be running");
    listing.check_parts(&running).unwrap();
}

#[test]
fn tables_and_part_names_have_one_encoding() {
    let part = |shard, kind| Part { name: PartName { backup: name(1), shard, kind }, bytes: 9, checksum: [3; 32] };
    let parts = vec![part(1, PartKind::Records), part(1, PartKind::Index), part(10_000, PartKind::Records)];
    let table = |parts| Manifest { name: name(1), parts, messages: Vec::new() }.encode_table();
    assert_eq!(Manifest::parse_table(name(1), &table(parts.clone())).unwrap(), parts);
    assert_fails(Manifest::parse_table(name(1), &table(vec![parts[0]; 2])), "table of parts is invalid");
    let mut accepted = 0;
    let mut refused = 0;
    fuzz::run(3, vec![table(parts.clone())], 3_000, |bytes| match Manifest::parse_table(name(1), bytes) {
        Ok(parsed) => {
            assert!(parsed.is_sorted_by(|a, b| a.name < b.name) && table(parsed) == bytes);
            accepted += 1;
        }
        Err(_) => refused += 1,
    });
    assert!(accepted > 0 && refused > 0, "{accepted} {refused}");

    let texts = [parts[0].name.to_string(), parts[1].name.to_string()];
    assert_eq!(PartName::parse(&texts[1]), Some(parts[1].name));
    fuzz::run_text(4, &[&texts[0], &texts[1]], 3_000, |text| {
        assert!(PartName::parse(text).is_none_or(|name| name.to_string() == text));
    });
}

#[test]
fn a_plan_uses_its_incarnation_at_once_and_is_a_restore_after_its_last_node() {
    let root = tempfile::tempdir().unwrap();
    let location = open(root.path());
    let plan = RestorePlan { incarnation: 16, backup: name(1), id: 0xab, nodes: 2 };
    for node in [None, Some(1), Some(1), Some(2)] {
        location.record_plan(plan, node).unwrap();
        let listing = location.list().unwrap();
        assert!(listing.latest_incarnation(CLUSTER) == 16 && !listing.is_only_reserved(CLUSTER, 16));
        assert!(listing.restores.is_empty() && listing.plans[&plan].len() == usize::from(node.is_some()));
    }
    location.record_plan(plan, Some(0)).unwrap();
    assert_eq!(location.list().unwrap().restores, [Restore { backup: name(1), incarnation: 16 }]);
}

/// Opening sends no request, and every endpoint here is on loopback.
#[test]
fn invalid_locations_and_s3_settings_are_explained() {
    let open = |text: &str, variables: &[(&str, &str)]| {
        let all = [("AWS_ENDPOINT_URL", "http://127.0.0.1:1")].iter().chain(variables);
        let variables = all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Location::open_or_create(text, &S3Settings { variables, use_instance_credentials: false })
    };
    let id = ("AWS_ACCESS_KEY_ID", "id");
    let secret = ("AWS_SECRET_ACCESS_KEY", "secret\n");
    assert!(open("s3://bucket", &[id, secret]).is_ok() && open("s3://bucket/a/b/", &[id, secret]).is_ok());
    assert_fails(open("s3://bucket", &[]), "no S3 credentials");
    assert_fails(
        open("s3://bucket", &[("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", " ")]),
        "no S3 credentials",
    );
    assert_fails(open("s3://bucket", &[id]), "but AWS_SECRET_ACCESS_KEY is not");
    assert_fails(open("s3://bucket", &[("AWS_ROLE_ARN", "role")]), "but AWS_WEB_IDENTITY_TOKEN_FILE is not");
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1");
    assert_fails(open("s3://bucket", &[container]), "but AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE is not");
    assert_fails(open("s3://bucket", &[("AWS_ACCESS_KEY_ID", "a\nb"), secret]), "line break");
    assert_fails(open("s3://bucket", &[id, secret, ("AWS_REGION", "eu west")]), "not a region name");
    assert_fails(open("s3://bucket", &[id, secret, ("AWS_ENDPOINT_URL", "localhost:1")]), "must be a URL");
    for text in ["s3://", "s3:/bucket", "s3://a b/c", "s3://bucket/../x"] {
        assert_fails(open(text, &[id, secret]), "not a valid s3://BUCKET/PREFIX");
    }
    assert_fails(open("gs://bucket", &[]), "gs:// is not supported");
    let file = tempfile::NamedTempFile::new().unwrap();
    assert_fails(open(file.path().to_str().unwrap(), &[]), "it is a file");
}
