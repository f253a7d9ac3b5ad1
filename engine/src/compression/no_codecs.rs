//! Stands in for the codecs in a build without them. They all fail, but no open store calls them: see
//! [`require_codecs`](super::require_codecs).

pub(crate) mod cache {
    use std::sync::Arc;

    pub(crate) struct BaseCache;

    impl BaseCache {
        pub(crate) fn new(_most_bytes: usize) -> Self {
            Self
        }

        pub(crate) fn get(&self, _id: u64) -> Option<Arc<Vec<u8>>> {
            None
        }

        pub(crate) fn insert(&self, _id: u64, _base: Arc<Vec<u8>>) {}

        pub(crate) fn remove(&self, _id: u64) {}

        pub(crate) fn contains(&self, _id: u64) -> bool {
            false
        }

        pub(crate) fn follow_memory(&self) {}
    }
}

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
