//! `memcpy` and `memmove` for static binaries on x86-64.
//!
//! Those of musl use `rep movs` at every length. It starts slowly, and copies backwards one byte at
//! a time, as each insertion into a list needs. This routine serves as both. It is assembly because
//! the compiler would turn a copy loop into a call to `memcpy`.

// SAFETY: rdi is the destination, rsi the source and rdx the length. Every access lies within the
// first rdx bytes of either. Up to 64 bytes are all loaded before the first store. Longer copies
// load the block at their far end first, and run away from the overlap. The routine returns rdi,
// and changes only registers that the calling convention gives it. Every x86-64 has SSE2.
std::arch::global_asm!(
    ".pushsection .text.memmove, \"ax\", @progbits",
    ".balign 64",
    ".globl memcpy",
    ".globl memmove",
    ".type memcpy, @function",
    ".type memmove, @function",
    "memcpy:",
    "memmove:",
    "    mov rax, rdi",
    "    cmp rdx, 16",
    "    jb 5f",
    "    movups xmm0, [rsi]",
    "    movups xmm3, [rsi + rdx - 16]",
    "    cmp rdx, 32",
    "    jbe 2f",
    "    movups xmm1, [rsi + 16]",
    "    movups xmm2, [rsi + rdx - 32]",
    "    cmp rdx, 64",
    "    ja 3f",
    // The first and last 32 bytes, and the first and last 16.
    "9:  movups [rdi + 16], xmm1",
    "    movups [rdi + rdx - 32], xmm2",
    "2:  movups [rdi], xmm0",
    "    movups [rdi + rdx - 16], xmm3",
    "    ret",
    // The bytes between those ends: backwards if the destination starts within the source.
    "3:  mov rcx, rdi",
    "    sub rcx, rsi",
    "    cmp rcx, rdx",
    "    jb 4f",
    "    lea r8, [rdx - 32]",
    "    mov ecx, 32",
    "23: movups xmm4, [rsi + rcx]",
    "    movups xmm5, [rsi + rcx + 16]",
    "    movups [rdi + rcx], xmm4",
    "    movups [rdi + rcx + 16], xmm5",
    "    add rcx, 32",
    "    cmp rcx, r8",
    "    jb 23b",
    "    jmp 9b",
    "4:  lea rcx, [rdx - 32]",
    "24: movups xmm4, [rsi + rcx - 16]",
    "    movups xmm5, [rsi + rcx - 32]",
    "    movups [rdi + rcx - 16], xmm4",
    "    movups [rdi + rcx - 32], xmm5",
    "    sub rcx, 32",
    "    cmp rcx, 32",
    "    ja 24b",
    "    jmp 9b",
    // 8 to 15 bytes.
    "5:  cmp edx, 8",
    "    jb 6f",
    "    mov rcx, [rsi]",
    "    mov rsi, [rsi + rdx - 8]",
    "    mov [rdi], rcx",
    "    mov [rdi + rdx - 8], rsi",
    "    ret",
    // 4 to 7 bytes.
    "6:  cmp edx, 4",
    "    jb 7f",
    "    mov ecx, [rsi]",
    "    mov esi, [rsi + rdx - 4]",
    "    mov [rdi], ecx",
    "    mov [rdi + rdx - 4], esi",
    "    ret",
    // The first, middle and last of 1 to 3 bytes.
    "7:  test edx, edx",
    "    jz 8f",
    "    mov r8d, edx",
    "    shr r8d, 1",
    "    movzx ecx, byte ptr [rsi]",
    "    movzx r9d, byte ptr [rsi + r8]",
    "    movzx esi, byte ptr [rsi + rdx - 1]",
    "    mov [rdi], cl",
    "    mov [rdi + r8], r9b",
    "    mov [rdi + rdx - 1], sil",
    "8:  ret",
    ".size memcpy, . - memcpy",
    ".size memmove, . - memmove",
    ".popsection",
);

#[cfg(test)]
mod tests {
    #[test]
    fn copies_at_every_length_and_overlap() {
        let original = Vec::from_iter((0..500).map(|n| (n % 251) as u8));
        for length in 0..200 {
            for to in 0..300 {
                let mut bytes = original.clone();
                bytes.copy_within(100..100 + std::hint::black_box(length), to);
                for (at, byte) in bytes.iter().enumerate() {
                    let from = if (to..to + length).contains(&at) { at - to + 100 } else { at };
                    assert_eq!(usize::from(*byte), from % 251, "{length} bytes to {to}");
                }
            }
        }
    }
}
