use std::io::Write;

use bytes::Buf;

use super::*;
use crate::error::Fault;

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

fn entries(count: u32, value_bytes: usize) -> Entries {
    (0..count).map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; value_bytes])).collect()
}

fn fill(builder: &mut Builder<'_>, entries: &Entries) -> Result<(), Fault> {
    entries.iter().try_for_each(|(key, value)| builder.put(key, value))?;
    builder.end_bucket(b"key")
}

fn encode(page_bytes: usize, entries: &Entries) -> Vec<u8> {
    let layout = Layout::measure(page_bytes, &mut |builder| fill(builder, entries)).unwrap();
    let mut file = Vec::new();
    let mut sink = |bytes: &[u8]| {
        file.extend_from_slice(bytes);
        Ok(())
    };
    layout.write(&mut sink, &mut |builder| fill(builder, entries)).unwrap();
    assert_eq!(file.len() as u64, layout.file_bytes());
    file
}

fn decode(bytes: &[u8]) -> Result<Entries, Fault> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    let mut found = Vec::new();
    Database::open(file)?.scan(b"key", &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        Ok(())
    })?;
    Ok(found)
}

/// File offset and child count of each branch in a file of 4 KiB pages.
fn branches(file: &[u8]) -> Vec<(usize, u16)> {
    let mut found = Vec::new();
    let mut offset = 0;
    while offset < file.len() {
        let mut header = &file[offset + 8..];
        if let (BRANCH_PAGE, count) = (header.get_u16_le(), header.get_u16_le()) {
            found.push((offset, count));
        }
        offset += (1 + header.get_u32_le() as usize) * 4096;
    }
    found
}

#[test]
fn entries_round_trip_at_each_page_size() {
    for page_bytes in [1 << 10, 4 << 10, 16 << 10, 64 << 10] {
        for (count, value_bytes) in [(0, 0), (1, 0), (5000, 0), (130, 20_000), (2, 1_572_864)] {
            let entries = entries(count, value_bytes);
            assert!(
                decode(&encode(page_bytes, &entries)).unwrap() == entries,
                "{count} of {value_bytes} in {page_bytes}"
            );
        }
    }
}

#[test]
fn no_branch_has_a_single_child() {
    for (leaves, expected) in
        [(1, &[][..]), (2, &[2]), (120, &[120]), (121, &[60, 61, 2]), (241, &[80, 80, 81, 3])]
    {
        let found = branches(&encode(4096, &entries(leaves, 20_000)));
        assert_eq!(found.iter().map(|(_, count)| *count).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn contents_that_change_between_the_passes_are_an_error() {
    let layout = Layout::measure(4096, &mut |builder| fill(builder, &entries(2, 5))).unwrap();
    // The second fits the same pages.
    for changed in [entries(2, 5000), entries(1, 5)] {
        assert!(layout.write(&mut |_| Ok(()), &mut |builder| fill(builder, &changed)).is_err());
    }
}

#[test]
fn corruption_is_named() {
    let file = encode(4096, &entries(5, 15_000));
    let leaf = 2 * 4096;
    let (branch, _) = branches(&file)[0];
    let cases: [(usize, &[u8], &str); 12] = [
        (leaf, &[9], "wrong id"),
        (leaf + 8, &[0x10], "neither a leaf nor a branch"),
        (leaf + 10, &[0xff; 2], "element table"),
        (leaf + 10, &[1], "number of entries"),
        (leaf + 10, &[0], "number of entries"),
        (branch + 10, &[2], "number of entries"),
        (leaf + 12, &[0xff; 4], "referenced twice"),
        (leaf + 16, &[1], "flags"),
        (leaf + 28, &[0xff; 4], "outside the page"),
        (leaf + 48, &[0xff], "out of order"),
        (branch + 24, &[(branch / 4096) as u8], "referenced twice"),
        (branch + 24, &[0xff; 8], "outside the database"),
    ];
    for (offset, bytes, cause) in cases {
        let mut corrupt = file.clone();
        corrupt[offset..][..bytes.len()].copy_from_slice(bytes);
        let error = decode(&corrupt).unwrap_err().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
    assert!(decode(&file[..file.len() - 1]).unwrap_err().to_string().contains("truncated"));
}

#[test]
fn one_valid_meta_page_is_enough() {
    let entries = entries(3, 10);
    let mut file = encode(16 << 10, &entries);
    file[40] ^= 1;
    assert_eq!(decode(&file).unwrap(), entries);
    file[(16 << 10) + 40] ^= 1;
    assert!(decode(&file).unwrap_err().to_string().contains("neither of its meta pages"));
}
