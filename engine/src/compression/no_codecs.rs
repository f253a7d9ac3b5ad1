//! Stands in for the codecs in a build without them. They all fail, but no open store calls them: see
//! [`require_codecs`](super::require_codecs).

pub(crate) mod frame {
    pub(crate) fn pack(_value: &[u8]) -> Option<Vec<u8>> {
        None
    }

    pub(crate) fn unpack(_frame: &[u8], _most: usize, _out: &mut Vec<u8>) -> Option<()> {
        None
    }
}

pub(crate) mod lz4 {
    pub(crate) fn pack(_value: &[u8], _out: &mut Vec<u8>) -> Option<()> {
        None
    }

    pub(crate) fn unpack(_block: &[u8], _length: usize, _out: &mut Vec<u8>) -> Option<()> {
        None
    }
}
