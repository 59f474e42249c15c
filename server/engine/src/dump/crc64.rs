//! CRC-64/Jones, the checksum of RDB files and DUMP payloads.

use crc::{CRC_64_REDIS, Crc, Table};
use crc_fast::{CrcAlgorithm, Digest};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Vector code takes longer to start than the table needs for fewer bytes.
const VECTOR_LEN_MIN: usize = 256;

/// The checksum of some data followed by `bytes`, given the data's checksum `crc`. Begin with 0.
#[must_use]
pub fn crc64(crc: u64, bytes: &[u8]) -> u64 {
    if bytes.len() < VECTOR_LEN_MIN {
        return by_table(crc, bytes);
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, crc);
    digest.update(bytes);
    digest.finalize()
}

fn by_table(crc: u64, bytes: &[u8]) -> u64 {
    // The library reflects an initial value, and a checksum is reflected already.
    let mut digest = CRC.digest_with_initial(crc.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_the_one_redis_uses() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let text: Vec<u8> = (0..=255).collect();
        for cut in 0..text.len() {
            assert_eq!(crc64(crc64(0, &text[..cut]), &text[cut..]), crc64(0, &text));
        }
    }

    #[test]
    fn vector_code_agrees_with_the_table_at_all_lengths_and_alignments() {
        let mut seed = 7;
        let bytes: Vec<u8> = (0..1200).map(|_| crate::random::next(&mut seed) as u8).collect();
        for start in 0..64 {
            let before = crate::random::next(&mut seed);
            let mut expected = before;
            for end in start..bytes.len() {
                assert_eq!(crc64(before, &bytes[start..end]), expected, "{start}..{end}");
                expected = by_table(expected, &bytes[end..=end]);
            }
        }
    }
}
