//! `memcpy` for static binaries on 32-bit ARM.
//!
//! That of Zig's libc stores one word at a time on ARMv7 and one byte at a time on ARMv6. This one
//! copies 32 bytes at a time, with NEON if the processor has it, or else if both pointers are
//! word-aligned. It is assembly because the compiler would turn a copy loop into a call to
//! `memcpy`.
//!
//! Copying 2 KiB takes 325 instructions instead of 2,050 on a Cortex-A7, and 330 (2,055 if
//! unaligned) instead of 5,640 on an ARM1176, counted with `qemu-arm -singlestep`.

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

// SAFETY: each loop runs only while the remaining length, r2, is at least its block size. The
// routine returns r0 unchanged and restores r4 to r10; the calling convention lets it change r1 to
// r3, ip and d0 to d3. Every hard-float target is at least an ARMv6, on which Linux allows
// unaligned `ldr` and `str`.
//
// `bx` is given as a number: for LTO, LLVM parses the assembly of an `arm-*` target as ARMv4, which
// lacks it.
std::arch::global_asm!(
    ".pushsection .text.memcpy, \"ax\", %progbits",
    ".arm",
    ".fpu neon",
    ".balign 4",
    ".globl memcpy",
    ".type memcpy, %function",
    "memcpy:",
    "    mov ip, r0",
    "    cmp r2, #32",
    "    blo 6f",
    "    ldr r3, 9f",
    "2:  ldrb r3, [pc, r3]",
    "    cmp r3, #0",
    "    beq 4f",
    // Blocks, with NEON.
    "3:  vld1.8 {{d0-d3}}, [r1]!",
    "    sub r2, r2, #32",
    "    cmp r2, #32",
    "    vst1.8 {{d0-d3}}, [ip]!",
    "    bhs 3b",
    "    b 6f",
    // Aligned blocks, without NEON.
    "4:  orr r3, r0, r1",
    "    tst r3, #3",
    "    bne 6f",
    "    push {{r4-r10}}",
    "5:  ldm r1!, {{r3-r10}}",
    "    sub r2, r2, #32",
    "    cmp r2, #32",
    "    stm ip!, {{r3-r10}}",
    "    bhs 5b",
    "    pop {{r4-r10}}",
    // Words.
    "6:  subs r2, r2, #4",
    "    ldrhs r3, [r1], #4",
    "    strhs r3, [ip], #4",
    "    bhs 6b",
    "    adds r2, r2, #4",
    "    .inst 0x012fff1e", // bxeq lr
    // Bytes.
    "7:  ldrb r3, [r1], #1",
    "    subs r2, r2, #1",
    "    strb r3, [ip], #1",
    "    bne 7b",
    "    .inst 0xe12fff1e", // bx lr
    "9:  .word {has_neon} - (2b + 8)",
    ".fpu vfpv2",
    ".popsection",
    has_neon = sym HAS_NEON,
);
