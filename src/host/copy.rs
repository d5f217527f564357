//! Block copies for static binaries on 32-bit ARM, where the compiler calls `__aeabi_memcpy`.
//!
//! The `memcpy` of Zig's libc stores one word at a time on ARMv7 and one byte at a time on ARMv6. This
//! routine copies 64 bytes at a time with NEON if the processor has it, or else 32 if both pointers are
//! word-aligned. `memcpy` copies the rest. It is assembly because the compiler would turn a copy loop
//! into a call to the routine itself.

use std::sync::atomic::{AtomicBool, Ordering};

/// From Linux's `asm/hwcap.h`.
const HWCAP_NEON: usize = 1 << 12;

static HAS_NEON: AtomicBool = AtomicBool::new(false);

// SAFETY: the C runtime calls the functions in this section before `main`, once `getauxval` works.
#[unsafe(link_section = ".init_array")]
#[used]
static DETECT_NEON: extern "C" fn() = {
    extern "C" fn detect() {
        HAS_NEON.store(rustix::param::linux_hwcap().0 & HWCAP_NEON != 0, Ordering::Relaxed);
    }
    detect
};

// SAFETY: each loop runs only while r2, the remaining length, is at least its block size. The routine
// restores r4 to r10, and the calling convention lets it change r0 to r3 and d0 to d7. The symbols are
// weak, because some C libraries define them in one object file with others that the binary needs.
std::arch::global_asm!(
    ".pushsection .text.__aeabi_memcpy, \"ax\", %progbits",
    ".arm",
    ".fpu neon",
    ".balign 4",
    ".irp name, __aeabi_memcpy, __aeabi_memcpy4, __aeabi_memcpy8",
    ".weak \\name",
    ".type \\name, %function",
    "\\name:",
    ".endr",
    "    cmp r2, #64",
    "    blo memcpy",
    "    ldr r3, 6f",
    "2:  ldrb r3, [pc, r3]",
    "    cmp r3, #0",
    "    beq 4f",
    "3:  vld1.8 {{d0-d3}}, [r1]!",
    "    vld1.8 {{d4-d7}}, [r1]!",
    "    sub r2, r2, #64",
    "    cmp r2, #64",
    "    vst1.8 {{d0-d3}}, [r0]!",
    "    vst1.8 {{d4-d7}}, [r0]!",
    "    bhs 3b",
    "    b memcpy",
    "4:  orr r3, r0, r1",
    "    tst r3, #3",
    "    bne memcpy",
    "    push {{r4-r10}}",
    "5:  ldm r1!, {{r3-r10}}",
    "    sub r2, r2, #32",
    "    cmp r2, #32",
    "    stm r0!, {{r3-r10}}",
    "    bhs 5b",
    "    pop {{r4-r10}}",
    "    b memcpy",
    "6:  .word {has_neon} - (2b + 8)",
    ".fpu vfpv2",
    ".popsection",
    has_neon = sym HAS_NEON,
);
