//! Decompresses archives and the layers of images: gzip, zstd and xz. Reading ends with an error where the content is
//! far larger than what was compressed, as in archives that are made to fill a disk.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};
use std::rc::Rc;

use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::error::ImportError;
use crate::policy::Limits;

const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const XZ: [u8; 6] = [0xfd, b'7', b'z', b'X', b'Z', 0];
/// Formats that people try and that cannot be read here: their first bytes, and how to call such a file.
const UNSUPPORTED: [(&[u8], &str); 8] = [
    (b"BZh91AY&SY", "compressed by bzip2"),
    (b"\x89LZO\0", "compressed by lzop"),
    (b"Withou", "a ploop disk image"),
    (&[0x04, 0x22, 0x4d, 0x18], "compressed by lz4"),
    (b"hsqs", "a squashfs image"),
    (b"PK\x03\x04", "a zip archive"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive"),
    (b"QFI\xfb", "a qcow2 disk image"),
];
/// Offset of the word `ustar` in a tar archive. It tells an archive whose first file is called "hsqs" from a squashfs image.
const USTAR_AT: usize = 257;
const BUFFER: usize = 128 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Plain,
    Gzip,
    Zstd,
    Xz,
}

impl Compression {
    /// Tells the compression by the first bytes. Everything unknown counts as plain.
    pub fn of(start: &[u8]) -> Compression {
        match start {
            _ if start.starts_with(&GZIP) => Compression::Gzip,
            _ if start.starts_with(&ZSTD) => Compression::Zstd,
            // pzstd begins with a skippable frame (RFC 8878, 3.1.2).
            [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
            _ if start.starts_with(&XZ) => Compression::Xz,
            _ => Compression::Plain,
        }
    }
}

/// Says what a file is that begins with `start`, if its format is known and cannot be read.
pub fn unsupported(start: &[u8]) -> Option<&'static str> {
    if start.get(USTAR_AT..).is_some_and(|rest| rest.starts_with(b"ustar")) {
        return None;
    }
    UNSUPPORTED.iter().find(|(magic, _)| start.starts_with(magic)).map(|(_, what)| *what)
}

/// Reads the content of `compressed`. Without `compression` the first bytes decide.
pub fn open<'a>(
    compressed: impl Read + 'a,
    compression: Option<Compression>,
    limits: &Limits,
) -> io::Result<Box<dyn Read + 'a>> {
    let taken = Rc::new(Cell::new(0));
    let mut compressed = BufReader::with_capacity(BUFFER, Counting { inner: compressed, taken: Rc::clone(&taken) });
    let compression = match compression {
        Some(compression) => compression,
        None => Compression::of(compressed.fill_buf()?),
    };
    let content: Box<dyn Read + 'a> = match compression {
        Compression::Plain => return Ok(Box::new(compressed)),
        Compression::Gzip => Box::new(MultiGzDecoder::new(compressed)),
        Compression::Zstd => {
            let mut decoder = FrameDecoder::new();
            decoder.set_max_window_size(u64::from(limits.window_mib) << 20);
            Box::new(Frames { source: compressed, decoder, open: false })
        }
        Compression::Xz => Box::new(XzReader::new_mem_limit(compressed, true, limits.window_mib << 10)),
    };
    Ok(Box::new(Bounded { content, taken, given: 0, ratio: limits.ratio, from: limits.ratio_from }))
}

/// The error that ends reading when the content is too large for what was compressed.
#[derive(Debug)]
struct Bomb;

impl fmt::Display for Bomb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the compression ratio is too high")
    }
}

impl std::error::Error for Bomb {}

/// Translates an error of reading an archive. `at` is the entry at or after which it happened.
pub fn read_error(source: io::Error, at: &str, limits: &Limits) -> ImportError {
    let is_bomb = |error: &(dyn std::error::Error + 'static)| {
        let mut next = Some(error);
        while let Some(error) = next {
            if error.is::<Bomb>() {
                return true;
            }
            next = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
                Some(inner) => Some(inner),
                None => error.source(),
            };
        }
        false
    };
    if is_bomb(&source) {
        return ImportError::Bomb { at: at.to_owned(), ratio: limits.ratio };
    }
    if source.kind() == io::ErrorKind::OutOfMemory {
        return ImportError::Memory { max_mib: limits.window_mib };
    }
    ImportError::Damaged { after: at.to_owned(), source }
}

struct Counting<R> {
    inner: R,
    taken: Rc<Cell<u64>>,
}

impl<R: Read> Read for Counting<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(into)?;
        self.taken.set(self.taken.get() + read as u64);
        Ok(read)
    }
}

struct Bounded<R> {
    content: R,
    taken: Rc<Cell<u64>>,
    given: u64,
    ratio: u64,
    from: u64,
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        // The xz decoder takes an empty read for the end of a block.
        if into.is_empty() {
            return Ok(0);
        }
        let read = self.content.read(into)?;
        self.given += read as u64;
        if self.given > self.from && self.given / self.ratio > self.taken.get() {
            return Err(io::Error::other(Bomb));
        }
        Ok(read)
    }
}

/// Reads all frames of a zstd file and verifies their checksums. The `ruzstd` crate itself reads one frame.
struct Frames<R> {
    source: R,
    decoder: FrameDecoder,
    open: bool,
}

impl<R: BufRead> Frames<R> {
    /// Opens the next frame. Returns false at the end of the file.
    fn next_frame(&mut self) -> io::Result<bool> {
        while !self.source.fill_buf()?.is_empty() {
            match self.decoder.reset(&mut self.source) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    let skipped = io::copy(&mut (&mut self.source).take(length.into()), &mut io::sink())?;
                    if skipped < length.into() {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                Err(FrameDecoderError::WindowSizeTooBig { .. }) => return Err(io::ErrorKind::OutOfMemory.into()),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(false)
    }
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            if !self.open {
                if !self.next_frame()? {
                    return Ok(0);
                }
                self.open = true;
            }
            while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
                let blocks = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.source, blocks).map_err(io::Error::other)?;
            }
            let read = self.decoder.read(into)?;
            if read > 0 || into.is_empty() {
                return Ok(read);
            }
            let wanted = self.decoder.get_checksum_from_data();
            if wanted.is_some() && wanted != self.decoder.get_calculated_checksum() {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum of a zstd frame is wrong"));
            }
            self.open = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;
    use lzma_rust2::{XzOptions, XzWriter};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).expect("memory takes it");
        encoder.finish().expect("memory takes it")
    }

    fn zstd(content: &[u8]) -> Vec<u8> {
        compress_to_vec(content, CompressionLevel::Fastest)
    }

    fn xz(content: &[u8]) -> Vec<u8> {
        let mut encoder = XzWriter::new(Vec::new(), XzOptions::with_preset(0)).expect("memory takes it");
        encoder.write_all(content).expect("memory takes it");
        encoder.finish().expect("memory takes it")
    }

    fn read(compressed: &[u8], limits: Limits) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        open(compressed, None, &limits)?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn every_format_is_read_with_all_its_parts() {
        let content: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
        let (first, second) = content.split_at(500_000);
        // A skippable frame: 0x184D2A50, its length, its content.
        let skipped = [0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3];
        for compressed in [
            content.clone(),
            gzip(&content),
            [gzip(first), gzip(second)].concat(),
            zstd(&content),
            [zstd(first), skipped.to_vec(), zstd(second)].concat(),
            [skipped.to_vec(), zstd(first), skipped.to_vec(), zstd(second)].concat(),
            xz(&content),
            // Streams may have padding between them.
            [xz(first), vec![0; 8], xz(second)].concat(),
        ] {
            assert!(read(&compressed, Limits::default()).expect("reads") == content);
        }
    }

    #[test]
    fn empty_reads_change_nothing() {
        let content = vec![7; 100_000];
        for compressed in [content.clone(), gzip(&content), zstd(&content), xz(&content)] {
            let mut reader = open(&compressed[..], None, &Limits::default()).expect("opens");
            let mut found = vec![0; 10];
            reader.read_exact(&mut found).expect("reads");
            assert_eq!(reader.read(&mut []).expect("reads"), 0);
            reader.read_to_end(&mut found).expect("reads");
            assert!(found == content);
        }
    }

    #[test]
    fn damage_is_noticed() {
        let content: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        for compressed in [gzip(&content), zstd(&content), xz(&content)] {
            assert!(read(&compressed[..compressed.len() - 3], Limits::default()).is_err(), "cut");
            let mut changed = compressed.clone();
            let middle = changed.len() / 2;
            changed[middle] ^= 0x10;
            assert!(read(&changed, Limits::default()).is_err(), "changed");
        }
    }

    /// "hello" and a line end, by `xz --check=` crc32, crc64 (its default), sha256 and none.
    const HELLO: [&str; 4] = [
        "fd377a585a0000016922de360200210116000000742fe5a301000568656c6c6f0a00000020303a3600011a06c5eac87990\
         42990d010000000001595a",
        "fd377a585a000004e6d6b4460200210116000000742fe5a301000568656c6c6f0a000000a56097f194f6fde000011e06c1\
         2fa41d1fb6f37d010000000004595a",
        "fd377a585a00000ae1fb0ca10200210116000000742fe5a301000568656c6c6f0a0000005891b5b522d5df086d0ff0b110\
         fbd9d21bb4fc7163af34d08286a2e846f6be03000136066b81f940189b4b9a01000000000a595a",
        "fd377a585a000000ff12d9410200210116000000742fe5a301000568656c6c6f0a00000000011606c9a57dd506729e7a01\
         0000000000595a",
    ];
    /// Offset of the "h" in them.
    const LETTER_AT: usize = 27;

    /// The same, made for a dictionary of 1 GiB.
    const HUNGRY: &str = "fd377a585a000004e6d6b44602002101240000005e1fc7f901000568656c6c6f0a000000a56097f194f6fde000011e06c1\
                          2fa41d1fb6f37d010000000004595a";

    fn bytes(hex: &str) -> Vec<u8> {
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        (0..hex.len()).step_by(2).map(byte).collect()
    }

    #[test]
    fn xz_files_are_read_with_every_kind_of_checksum() {
        for (number, hex) in HELLO.iter().enumerate() {
            let mut file = bytes(hex);
            assert_eq!(read(&file, Limits::default()).expect("reads"), b"hello\n");
            assert_eq!(file[LETTER_AT], b'h');
            file[LETTER_AT] = b'j';
            assert_eq!(read(&file, Limits::default()).is_err(), number < 3, "only a checksum notices a changed letter");
        }
    }

    #[test]
    fn xz_file_that_needs_too_much_memory_is_refused() {
        let limits = Limits::default();
        let error = read_error(read(&bytes(HUNGRY), limits).expect_err("too much"), "", &limits);
        assert!(matches!(error, ImportError::Memory { max_mib: 128 }), "{error}");
    }

    #[test]
    fn zstd_file_with_a_long_window_is_not_called_damaged() {
        // This frame has a window of 1 GiB and one raw block.
        let (file, limits) = (bytes("28b52ffd00a031000068656c6c6f0a"), Limits::default());
        let error = read_error(read(&file, limits).expect_err("too much"), "", &limits);
        assert!(error.line().contains("without --long"), "{error}");
        assert_eq!(read(&file, Limits { window_mib: 1024, ..limits }).expect("reads"), b"hello\n");
    }

    #[test]
    fn formats_that_cannot_be_read_are_named() {
        assert_eq!(unsupported(b"hsqs\x12\0"), Some("a squashfs image"));
        let mut archive = [0; 512];
        archive[..4].copy_from_slice(b"hsqs");
        archive[USTAR_AT..][..5].copy_from_slice(b"ustar");
        assert_eq!(unsupported(&archive), None, "an archive whose first file has that name");
        assert_eq!(unsupported(&HELLO[0].as_bytes()[..8]), None);
    }

    #[test]
    fn archive_that_expands_too_much_is_refused() {
        let limits = Limits { ratio: 100, ratio_from: 1 << 20, ..Limits::default() };
        for compressed in [gzip(&vec![0; 4 << 20]), zstd(&vec![0; 4 << 20]), xz(&vec![0; 4 << 20])] {
            let error = read(&compressed, limits).expect_err("a bomb");
            assert!(matches!(read_error(error, "x", &limits), ImportError::Bomb { .. }));
        }
        assert!(read(&gzip(&vec![0; 1 << 20]), limits).is_ok(), "a small one may be all zeros");
    }
}
