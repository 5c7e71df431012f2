//! Reads text files as editors, shells and other systems save them: UTF-8, or what a byte order mark says, the mark left out.
//! In: a path, `-` for standard input. Out: the text, its line ends as they are.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result};

use crate::errors::CliError;

/// Maximum size of a file: far above a manifest of ten thousand containers, far below the memory of any machine.
const BYTES_MAX: u64 = 256 << 20;

/// Returns the text in `path`. Errs where that is no text, with the line that shows it.
pub fn read(path: &Path) -> Result<String> {
    let what = || format!("read {}", path.display());
    let mut bytes = Vec::new();
    let limit = BYTES_MAX + 1;
    match path.as_os_str() == "-" {
        true => io::stdin().lock().take(limit).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    }
    .with_context(what)?;
    if bytes.len() as u64 > BYTES_MAX {
        let text = format!("it has more than {} MiB; split it into several files", BYTES_MAX >> 20);
        return Err(CliError::usage(text)).with_context(what);
    }
    decoded(bytes).map_err(CliError::usage).with_context(what)
}

fn decoded(bytes: Vec<u8>) -> Result<String, String> {
    let units = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes[2..].as_chunks().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16(&units).map_err(|_| "it begins as UTF-16 and goes on as something else".to_owned())
    };
    let text = match &bytes[..] {
        [0xff, 0xfe, ..] => units(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => units(u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, text @ ..] => utf8(text)?.to_owned(),
        text => utf8(text)?.to_owned(),
    };
    match text.find('\0') {
        None => Ok(text),
        Some(at) => Err(format!("line {}: it contains NUL bytes, so it is not text", line(&text.as_bytes()[..at]))),
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, String> {
    str::from_utf8(bytes).map_err(|error| {
        let line = line(&bytes[..error.valid_up_to()]);
        format!("line {line}: a character is not in UTF-8; save the file as UTF-8")
    })
}

/// The line that follows `before`, from 1.
fn line(before: &[u8]) -> usize {
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_however_it_was_saved() {
        let text = "name: Zürich 😀\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            ['\u{feff}']
                .iter()
                .collect::<String>()
                .encode_utf16()
                .chain(text.encode_utf16())
                .flat_map(unit)
                .collect::<Vec<u8>>()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decoded(bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        let error = decoded(b"a: 1\nb: Z\xfcrich\n".to_vec()).expect_err("Latin-1");
        assert!(error.starts_with("line 2: ") && error.contains("save the file as UTF-8"), "{error}");
        assert!(decoded(b"a\n\n\0b".to_vec()).expect_err("a binary file").starts_with("line 3: "));
    }
}
