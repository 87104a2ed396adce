//! Unpacks the data directories of earlier releases without the program `tar`.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use flate2::read::GzDecoder;

/// Length of a header. The content of each file is padded to a multiple of it.
const BLOCK_LEN: usize = 512;
const NAME: Range<usize> = 0..100;
const OCTAL_LEN: Range<usize> = 124..136;

/// Unpacks a `.tar.gz` that has entries only for plain files, and creates their folders.
pub fn unpack(archive: &Path, into: &Path) {
    let mut bytes = Vec::new();
    GzDecoder::new(File::open(archive).unwrap()).read_to_end(&mut bytes).unwrap();

    // A block of zeros ends the archive.
    let mut rest = bytes.as_slice();
    while rest[0] != 0 {
        let (header, content) = rest.split_at(BLOCK_LEN);
        let len = usize::from_str_radix(text(&header[OCTAL_LEN]), 8).unwrap();
        let path = into.join(text(&header[NAME]));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, &content[..len]).unwrap();
        rest = &content[len.next_multiple_of(BLOCK_LEN)..];
    }
}

fn text(field: &[u8]) -> &str {
    std::str::from_utf8(field).unwrap().trim_end_matches('\0')
}
