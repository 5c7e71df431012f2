//! Picks the instruction sets out of a processor's flags. A program that has found one goes on using it after a live migration.
//! On x86, /proc/cpuinfo also lists features of the kernel, the microcode and the firmware, which differ between equal
//! machines and which no program uses. Source: arch/x86/include/asm/cpufeatures.h.

/// Beginnings of the names of whole families of instruction sets on x86.
const FAMILIES: [&str; 8] = ["3dnow", "amx_", "avx", "bmi", "fma", "mmx", "sha", "sse"];
/// The other instruction sets, and the features that decide the form in which registers are saved.
const SINGLE: &str = "abm adx aes apx clflush clflushopt clwb clzero cmov cx16 cx8 f16c fpu fsgsbase fxsr gfni hle lahf_lm lm \
    misalignsse movbe movdir64b movdiri mpx mwaitx ospke pclmulqdq pku pni popcnt rdpid rdpru rdrand rdseed rdtscp rtm serialize \
    sm3 sm4 ssse3 syscall tbm tsc tsxldtrk vaes vpclmulqdq waitpkg xgetbv1 xop xsave xsavec xsaveopt";

/// Returns the instruction sets among `flags`, the words of /proc/cpuinfo.
pub(crate) fn among(flags: &str) -> impl Iterator<Item = &str> {
    let is_x86 = flags.split_whitespace().any(|flag| flag == "fpu");
    flags.split_whitespace().filter(move |flag| match is_x86 {
        true => FAMILIES.iter().any(|family| flag.starts_with(family)) || SINGLE.split(' ').any(|it| it == *flag),
        // ARM lists only what programs are told, which includes one setting of the kernel's timer.
        false => *flag != "evtstrm",
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn features_of_kernel_and_microcode_do_not_count() {
        let among = |flags| super::among(flags).collect::<Vec<_>>().join(" ");
        assert_eq!(among("aes avx512f fpu ibpb_exit_to_user invpcid_single md_clear pti vmx"), "aes avx512f fpu");
        assert_eq!(among("asimd evtstrm fp sve"), "asimd fp sve");
    }
}
