use super::*;

fn header() -> pb::ExportHeader {
    let export_id = vec![7; 16].into();
    pb::ExportHeader { format: FORMAT, export_id, cluster: vec![8; 16].into(), regions: vec!["north".into()] }
}

fn page(n: u8) -> pb::ExportAccountsReply {
    let account = vec![n; 3].into();
    let bundle = pb::AccountBundle { account, set_version: n.into(), ..pb::AccountBundle::default() };
    let cursor = Some(pb::Cursor { map_epoch: 0, shard: 100, account: vec![n; 3].into() });
    pb::ExportAccountsReply { accounts: vec![bundle], cursor, ..pb::ExportAccountsReply::default() }
}

pub(crate) fn complete_file(dir: &Path) -> PathBuf {
    let path = dir.join("accounts.kindred");
    let mut writer = Writer::create(&path, header()).unwrap();
    (1..=3).for_each(|n| writer.add(page(n)).unwrap());
    writer.finish().unwrap();
    path
}

fn pages(path: &Path) -> Result<(Vec<pb::ExportAccountsReply>, bool), Error> {
    let mut reader = Reader::open(path)?;
    let mut pages = Vec::new();
    loop {
        match reader.next()? {
            Next::Accounts(page) => pages.push(*page),
            Next::End => return Ok((pages, true)),
            Next::Truncated => return Ok((pages, false)),
        }
    }
}

#[test]
fn file_round_trips_and_is_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = complete_file(dir.path());
    assert_eq!(pages(&path).unwrap(), ((1..=3).map(page).collect(), true));
    assert!(matches!(Writer::create(&path, header()), Err(Error::Io { .. })));
}

#[test]
fn resume_after_any_truncation_yields_same_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = complete_file(dir.path());
    let bytes = std::fs::read(&path).unwrap();
    let mut cuts = 0;
    for cut in 1..bytes.len() {
        std::fs::write(&path, &bytes[..cut]).unwrap();
        let Ok(mut writer) = Writer::resume(&path) else {
            continue; // The header itself is truncated.
        };
        cuts += 1;
        assert!(!writer.extent.is_complete && writer.extent.offset <= cut as u64);
        let done = writer.extent.cursor.clone().map_or(0, |cursor| cursor.account[0]);
        (done + 1..=3).for_each(|n| writer.add(page(n)).unwrap());
        writer.finish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), bytes, "cut at {cut}");
    }
    assert!(cuts > bytes.len() / 2);
}

#[test]
fn any_changed_byte_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let path = complete_file(dir.path());
    let bytes = std::fs::read(&path).unwrap();
    for at in 0..bytes.len() {
        let mut corrupted = bytes.clone();
        corrupted[at] ^= 0x11;
        std::fs::write(&path, &corrupted).unwrap();
        // The file reads as corrupt, or as truncated if a length grew, but never as complete.
        assert!(!matches!(pages(&path), Ok((_, true))), "byte {at}");
    }
    std::fs::write(&path, [&bytes[..], &[1]].concat()).unwrap();
    assert!(pages(&path).is_err(), "data after the trailer must be rejected");
}

#[test]
fn oversized_length_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("hostile");
    for hostile in [&[0xFF, 0xFF, 0xFF, 0x7F][..], &[0xFF; 16], &[0x80, 0x80, 0x80, 0x80, 0x01]] {
        std::fs::write(&path, hostile).unwrap();
        assert!(matches!(Reader::open(&path), Err(Error::Corrupt { .. })), "{hostile:?}");
    }
}
