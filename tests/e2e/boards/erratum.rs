//! Checks that the ARM64 binary was linked with the workaround for erratum 843419 of the
//! Cortex-A53, which emulators do not have.
//!
//! An ADRP in the last two words of a 4 KiB page, then a load or store, then a load or store
//! through the ADRP's register, may use a wrong address. One more instruction may precede the last,
//! unless it branches or writes that register (Arm's errata notice ARM-EPM-048406). The scan covers
//! the common forms of the second instruction, which is enough to notice a missing workaround.

use crate::support::skipped;

const PAGE_BYTES: usize = 4096;

fn is_adrp(word: u32) -> bool {
    word & 0x9f00_0000 == 0x9000_0000
}

fn is_branch(word: u32) -> bool {
    word & 0x1c00_0000 == 0x1400_0000 && word & 0xffc0_0000 != 0xd500_0000
}

fn has_unsigned_offset(word: u32) -> bool {
    word & 0x3b00_0000 == 0x3900_0000
}

fn is_single_access(word: u32) -> bool {
    has_unsigned_offset(word) || matches!(word & 0x3b20_0c00, 0x3800_0000 | 0x3820_0800)
}

fn is_pair_store(word: u32) -> bool {
    word & 0x3bc0_0000 == 0x2900_0000
}

/// Whether `word` is known to write the integer register `register`. A form that is not decoded
/// counts as no write, so the scan reports its sequence.
fn writes(word: u32, register: u32) -> bool {
    // ADRP, ADR, ADD, MOVZ and the rest of "data processing, immediate".
    let is_immediate_operation = word & 0x1c00_0000 == 0x1000_0000;
    // MOV, ADD, SUB and logical operations on registers.
    let is_register_operation = word & 0x1e00_0000 == 0x0a00_0000;
    let is_prefetch = word & 0xc0c0_0000 == 0xc080_0000;
    let is_integer_load =
        is_single_access(word) && (word >> 26) & 1 == 0 && (word >> 22) & 3 != 0 && !is_prefetch;
    word & 31 == register && (is_immediate_operation || is_register_operation || is_integer_load)
}

fn is_affected([first, second, third, fourth]: [u32; 4]) -> bool {
    let register = first & 31;
    let uses_register = |word: u32| has_unsigned_offset(word) && (word >> 5) & 31 == register;
    is_adrp(first)
        && (is_single_access(second) || is_pair_store(second))
        && !writes(second, register)
        && (uses_register(third)
            || (!is_branch(third) && !writes(third, register) && uses_register(fourth)))
}

/// The file offsets of affected sequences in the executable segments of a 64-bit ELF file. An
/// offset and its address have the same position in a page.
fn affected_offsets(elf: &[u8]) -> Vec<usize> {
    let number = |at: usize, bytes: usize| {
        elf[at..at + bytes].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
    };
    assert_eq!(number(18, 2), 183, "not an ARM64 binary");
    let headers = (0..number(56, 2)).map(|index| number(32, 8) + 56 * index);
    let executable =
        headers.filter(|header| number(*header, 4) == 1 && number(header + 4, 4) & 1 == 1);
    let offsets: Vec<usize> = executable
        .flat_map(|header| {
            (number(header + 8, 8)..number(header + 8, 8) + number(header + 32, 8) - 12).step_by(4)
        })
        .filter(|offset| offset % PAGE_BYTES >= PAGE_BYTES - 8)
        .collect();
    assert!(!offsets.is_empty(), "no code was scanned");
    offsets
        .into_iter()
        .filter(|at| is_affected([0, 4, 8, 12].map(|word| number(at + word, 4) as u32)))
        .collect()
}

#[test]
fn sequence_is_recognised() {
    let adrp_x0 = 0x9000_0000;
    let load_x1_from_x2 = 0xf940_0041;
    let load_x3_from_x0 = 0xf940_0003;
    let branch = 0x1400_0010;
    assert!(is_affected([adrp_x0, load_x1_from_x2, load_x3_from_x0, branch]));
    // The workaround moves the last access elsewhere, and branches to it.
    assert!(!is_affected([adrp_x0, load_x1_from_x2, branch, load_x3_from_x0]));
}

#[test]
fn sequence_ends_when_its_register_is_written() {
    let adrp_x8 = 0x9000_0008;
    let load_d8_from_x8 = 0xfd40_0108;
    let load_d9_from_x8 = 0xfd40_0109;
    for (assembly, third, affected) in [
        ("adrp x8, 0", adrp_x8, false),
        ("add x8, x8, #8", 0x9100_2108, false),
        ("mov x8, x1", 0xaa01_03e8, false),
        ("ldr x8, [x1]", 0xf940_0028, false),
        ("adrp x9, 0", 0x9000_0009, true),
        ("ldr x8, [x8]", 0xf940_0108, true),
        // These have 8 where other instructions name their destination.
        ("str x8, [x1]", 0xf900_0028, true),
        ("ldr d8, [x1]", 0xfd40_0028, true),
        ("prfm plil1keep, [x1]", 0xf980_0028, true),
        ("ccmp x1, x2, #8, eq", 0xfa42_0028, true),
    ] {
        assert_eq!(
            is_affected([adrp_x8, load_d8_from_x8, third, load_d9_from_x8]),
            affected,
            "{assembly}"
        );
    }
}

#[test]
fn system_cross_arm64_binary_has_no_affected_sequence() {
    let Some(path) = std::env::var_os("ARM64_BIN") else {
        return skipped("ARM64_BIN names no binary; `make dist-test` sets it");
    };
    assert_eq!(
        affected_offsets(&std::fs::read(path).unwrap()),
        [0; 0],
        "file offsets of affected sequences; see cross/README.md"
    );
}
