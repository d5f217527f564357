//! Sizes in the notation of the go-humanize package.

/// Formats a size as etcdctl's tables do: `16 kB`, `2.1 GB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let bytes = bytes as f64;
    let power = if bytes < 10.0 { 0 } else { (bytes.ln() / 1000f64.ln()).floor() as usize };
    let number = (bytes / 1000f64.powi(power as i32) * 10.0 + 0.5).floor() / 10.0;
    let digits = usize::from(number < 10.0 && bytes >= 10.0);
    format!("{number:.digits$} {}", UNITS[power])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_si_units() {
        let cases = [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (20_480, "20 kB"),
            (2_147_483_648, "2.1 GB"),
            (9_960, "10 kB"),
            (1_000, "1.0 kB"),
        ];
        for (bytes, text) in cases {
            assert_eq!(format_bytes(bytes), text);
        }
    }
}
