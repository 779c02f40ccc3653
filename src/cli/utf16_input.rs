//! Reads an export that was saved as UTF-16, as the `>` of Windows PowerShell does.

use std::io::{self, Cursor, Read};

use crate::util::text_file;

/// UTF-16 is decoded in memory.
const MAX_UTF16_BYTES: u64 = 256 << 20;

/// The input as UTF-8. Unless it is UTF-16, it is passed through as a stream.
pub(super) fn to_utf8(mut input: impl Read) -> io::Result<impl Read> {
    let mut bytes = Vec::new();
    input.by_ref().take(4).read_to_end(&mut bytes)?;
    // JSON starts with an ASCII character, which has a zero byte in UTF-16.
    if !bytes.contains(&0) {
        return Ok(Cursor::new(bytes).chain(input));
    }
    input.by_ref().take(MAX_UTF16_BYTES).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_UTF16_BYTES {
        let limit = MAX_UTF16_BYTES >> 20;
        return Err(io::Error::other(format!(
            "UTF-16 is limited to {limit} MiB; save the file as UTF-8"
        )));
    }
    let text = text_file::decode(&bytes)?.into_owned();
    if let Some(index) = text.lines().position(|line| !line.is_ascii()) {
        return Err(io::Error::other(format!(
            "line {}: the file is UTF-16 and has non-ASCII text, which PowerShell's > may have \
             changed; check that text and save the file as UTF-8, or export again",
            index + 1
        )));
    }
    Ok(Cursor::new(text.into_bytes()).chain(input))
}
