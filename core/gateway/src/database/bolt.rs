//! Reads and writes the file format of bbolt: a B+tree of buckets, each of which is a B+tree of rows. Existing
//! libraries are not used, because they map the file into memory, trust its content, and cannot write to a stream.
//!
//! ```text
//! page     id u64, kind u16, count u16, further pages u32, elements, their keys and values
//! branch   offset u32, key length u32, child u64                    an element; the offset counts from its start
//! leaf     is a bucket u32, offset u32, key length u32, value length u32
//! bucket   root u64, sequence u64, and if the root is 0, a leaf page
//! meta     magic u32, version u32, page size u32, flags u32, a bucket, free list u64, pages u64, transaction u64, FNV
//! ```
//! Numbers are little-endian. Pages 0 and 1 are meta pages, and the one with the higher transaction id is current.

use super::DatabaseError;
use iosdb_store::Cursor;
use std::io::{Read, Seek, SeekFrom};

/// The magic number in the low 32 bits, and the format version in the high 32 bits.
const MAGIC: u64 = 2 << 32 | 0xED0C_DAED;
/// The length of a page's header, of an element, and of a bucket.
const HEADER_BYTES: usize = 16;
/// The number of bytes that [`is_database`] needs.
pub const MAGIC_END: usize = HEADER_BYTES + 8;
const META_BYTES: usize = 56;
const BRANCH: u32 = 1;
const LEAF: u32 = 2;
const META: u32 = 4;
/// Makes bbolt find the free pages by a scan, as etcd configures it.
const NO_FREE_LIST: u64 = u64::MAX;

pub const PAGE_BYTES: usize = 4096;
/// The size at which the writer splits nodes. A node spans several pages, so that little of its space stays unused.
const NODE_BYTES: usize = 8 * PAGE_BYTES;
/// The largest node that is read. bbolt splits a node that has more than four large rows, which bounds a node's size.
const NODE_BYTES_MAX: u64 = 256 << 20;
const DEPTH_MAX: usize = 32;

const INVALID_PAGE: DatabaseError = DatabaseError::Corrupted("a page is invalid");

/// Whether a file that begins with these bytes is a database or a snapshot of etcd.
pub fn is_database(start: &[u8]) -> bool {
    start.get(HEADER_BYTES..MAGIC_END) == Some(&MAGIC.to_le_bytes())
}

/// The 64-bit FNV-1a hash, which is the checksum of a meta page.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

// ---- Reading.

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    fn read(file: &mut (impl Read + Seek), offset: u64) -> Result<Self, DatabaseError> {
        let mut page = [0; HEADER_BYTES + META_BYTES + 8];
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut page)?;
        let [_, _, magic, size, root, _, _, pages, transaction, checksum] =
            std::array::from_fn(|word| u64::from_le_bytes(page.as_chunks().0[word]));
        let page_bytes = u64::from(size as u32);
        let is_valid = magic == MAGIC && checksum == fnv(&page[HEADER_BYTES..][..META_BYTES]) && page_bytes >= 512;
        is_valid.then_some(Self { page_bytes, root, pages, transaction }).ok_or(INVALID_PAGE)
    }
}

type RowVisitor<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Result<(), DatabaseError>;

/// Reads a bbolt file one node at a time.
pub struct Reader<F> {
    file: F,
    meta: Meta,
    /// The number of pages that the current scan may still read. This bound makes a scan finish in linear time, even if
    /// corrupted nodes point to each other.
    page_budget: u64,
}

impl<F: Read + Seek> Reader<F> {
    pub fn open(mut file: F) -> Result<Self, DatabaseError> {
        let first = Meta::read(&mut file, 0)?;
        let second = Meta::read(&mut file, first.page_bytes)?;
        let meta = std::cmp::max_by_key(first, second, |meta| meta.transaction);
        if file.seek(SeekFrom::End(0))? / meta.page_bytes < meta.pages {
            return Err(DatabaseError::CutOff);
        }
        Ok(Self { file, meta, page_budget: 0 })
    }

    pub fn file(&mut self) -> &mut F {
        &mut self.file
    }

    /// Visits the rows of a bucket in order. Returns whether the bucket exists.
    pub fn scan(&mut self, name: &str, visit: RowVisitor<'_>) -> Result<bool, DatabaseError> {
        let mut bucket = None;
        let mut previous = Vec::new();
        self.page_budget = self.meta.pages;
        self.walk(self.meta.root, 0, &mut value_finder(name.as_bytes(), &mut bucket))?;
        let Some(bucket) = bucket else { return Ok(false) };
        let mut in_order = |key: &[u8], value: &[u8]| {
            if *key <= *previous {
                return Err(DatabaseError::Corrupted("its rows are out of order"));
            }
            key.clone_into(&mut previous);
            visit(key, value)
        };
        match Cursor::new(&bucket).u64().zip(bucket.get(HEADER_BYTES..)).ok_or(INVALID_PAGE)? {
            (0, page) if visit_node(page, &mut in_order)?.is_empty() => Ok(true),
            (root, _) => self.walk(root, 0, &mut in_order).map(|()| true),
        }
    }

    /// Returns the value of `key`. This scans the whole bucket.
    pub fn get(&mut self, bucket: &str, key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError> {
        let mut value = None;
        self.scan(bucket, &mut value_finder(key, &mut value))?;
        Ok(value)
    }

    fn walk(&mut self, id: u64, depth: usize, visit: RowVisitor<'_>) -> Result<(), DatabaseError> {
        if id >= self.meta.pages || depth == DEPTH_MAX {
            return Err(INVALID_PAGE);
        }
        let children = visit_node(&self.read_node(id)?, visit)?;
        children.into_iter().try_for_each(|child| self.walk(child, depth + 1, visit))
    }

    fn read_node(&mut self, id: u64) -> Result<Vec<u8>, DatabaseError> {
        let mut header = [0; HEADER_BYTES];
        self.file.seek(SeekFrom::Start(id * self.meta.page_bytes))?;
        self.file.read_exact(&mut header)?;
        // The low 64 bits of the header are the page's id, and the high 32 bits count the node's further pages.
        let fields = u128::from_le_bytes(header);
        let pages = (fields >> 96) as u64 + 1;
        let bytes = pages * self.meta.page_bytes;
        if fields as u64 != id || pages > self.page_budget.min(self.meta.pages - id) || bytes > NODE_BYTES_MAX {
            return Err(INVALID_PAGE);
        }
        self.page_budget -= pages;
        let mut node = vec![0; bytes as usize];
        node[..HEADER_BYTES].copy_from_slice(&header);
        self.file.read_exact(&mut node[HEADER_BYTES..])?;
        Ok(node)
    }
}

/// A visitor that stores the value of the key `wanted` in `found`.
fn value_finder(wanted: &[u8], found: &mut Option<Vec<u8>>) -> impl FnMut(&[u8], &[u8]) -> Result<(), DatabaseError> {
    move |key, value| {
        if key == wanted {
            *found = Some(value.to_vec());
        }
        Ok(())
    }
}

/// Visits the rows of a leaf, or returns the children of a branch.
fn visit_node(node: &[u8], visit: RowVisitor<'_>) -> Result<Vec<u64>, DatabaseError> {
    let words = |at: usize| {
        let bytes = node.get(at..at + HEADER_BYTES).ok_or(INVALID_PAGE)?.as_chunks().0;
        Ok::<[u32; 4], DatabaseError>(std::array::from_fn(|word| u32::from_le_bytes(bytes[word])))
    };
    let [_, _, kind_and_count, _] = words(0)?;
    let kind = kind_and_count & 0xffff;
    let count = kind_and_count as usize >> 16;
    let elements = (1..=count).map(|number| number * HEADER_BYTES);
    if kind == BRANCH && count > 0 {
        return elements.map(|at| words(at).map(|[.., low, high]| u64::from(high) << 32 | u64::from(low))).collect();
    }
    let mut rest = node.get((count + 1) * HEADER_BYTES..).filter(|_| kind == LEAF).ok_or(INVALID_PAGE)?;
    for at in elements {
        let [_, offset, key_bytes, value_bytes] = words(at)?.map(|word| word as usize);
        // Each row must begin where the previous one ends. With overlapping rows, a small file could fill the memory.
        if offset != node.len() - rest.len() - at {
            return Err(INVALID_PAGE);
        }
        let (key, value) = rest.split_off(..key_bytes).zip(rest.split_off(..value_bytes)).ok_or(INVALID_PAGE)?;
        visit(key, value)?;
    }
    Ok(Vec::new())
}

// ---- Writing.

/// A key and its value. In a branch, the value is the id of the child page.
type Row = (Vec<u8>, Vec<u8>);

/// The pages that follow the meta pages.
#[derive(Default)]
pub struct PageWriter {
    count: u64,
    pub unsent: Vec<u8>,
}

impl PageWriter {
    fn next_id(&self) -> u64 {
        2 + self.count
    }

    /// Appends a node, padded to whole pages. Returns the id of its first page.
    fn write(&mut self, kind: u32, are_buckets: bool, rows: &[Row]) -> u64 {
        let id = self.next_id();
        let start = self.unsent.len();
        let pages = encode_node(&mut self.unsent, id, kind, are_buckets, rows);
        self.unsent.extend_from_slice(&[0; PAGE_BYTES][..start + pages * PAGE_BYTES - self.unsent.len()]);
        self.count += pages as u64;
        id
    }

    /// Writes the remaining nodes of all buckets, which must be sorted by name. Returns the two meta pages.
    pub fn finish(&mut self, buckets: impl IntoIterator<Item = (&'static str, BucketBuilder)>) -> Vec<u8> {
        let rows: Vec<Row> = buckets.into_iter().map(|(name, tree)| (name.into(), tree.finish(self))).collect();
        let root = self.write(LEAF, true, &rows);
        let mut pages = vec![0; 2 * PAGE_BYTES];
        for (id, page) in (0..).zip(pages.chunks_mut(PAGE_BYTES)) {
            let words = [id, META.into(), MAGIC, PAGE_BYTES as u64, root, 0, NO_FREE_LIST, self.next_id(), id];
            let mut meta = words.map(u64::to_le_bytes).concat();
            meta.extend(fnv(&meta[HEADER_BYTES..]).to_le_bytes());
            page[..meta.len()].copy_from_slice(&meta);
        }
        pages
    }
}

/// Appends the encoded node to `out`, without padding. Returns the number of pages that the node needs.
fn encode_node(out: &mut Vec<u8>, id: u64, kind: u32, are_buckets: bool, rows: &[Row]) -> usize {
    let data_bytes = |(key, value): &Row| key.len() + if kind == LEAF { value.len() } else { 0 };
    let push = |out: &mut Vec<u8>, words: [usize; 2]| {
        words.iter().for_each(|word| out.extend_from_slice(&(*word as u32).to_le_bytes()));
    };
    let mut offset = rows.len() * HEADER_BYTES;
    let pages = (HEADER_BYTES + offset + rows.iter().map(data_bytes).sum::<usize>()).div_ceil(PAGE_BYTES);
    out.extend(id.to_le_bytes());
    push(out, [rows.len() << 16 | kind as usize, pages - 1]);
    for row @ (key, value) in rows {
        if kind == LEAF {
            push(out, [are_buckets.into(), offset]);
            push(out, [key.len(), value.len()]);
        } else {
            push(out, [offset, key.len()]);
            out.extend_from_slice(value);
        }
        offset = offset + data_bytes(row) - HEADER_BYTES;
    }
    for (key, value) in rows {
        out.extend_from_slice(key);
        out.extend_from_slice(if kind == LEAF { value } else { &[] });
    }
    pages
}

/// Builds a bucket from sorted rows. Only the last node of each level of the tree is kept in memory, together with its
/// size in bytes. Level 0 has the leaves.
#[derive(Default)]
pub struct BucketBuilder(Vec<(Vec<Row>, usize)>);

impl BucketBuilder {
    pub fn push(&mut self, pages: &mut PageWriter, row: Row) {
        self.push_at(pages, 0, row);
    }

    fn push_at(&mut self, pages: &mut PageWriter, level: usize, row: Row) {
        let size = |(key, value): &Row| HEADER_BYTES + key.len() + value.len();
        if level == self.0.len() {
            self.0.push(Default::default());
        }
        let (rows, bytes) = &mut self.0[level];
        *bytes += size(&row);
        rows.push(row);
        // bbolt requires at least two children in every branch, so two rows are held back for the last branch of a
        // level.
        let rows_min = if level == 0 { 1 } else { 2 };
        if HEADER_BYTES + *bytes > NODE_BYTES && rows.len() >= 2 * rows_min {
            let full: Vec<Row> = rows.drain(..rows.len() - rows_min).collect();
            *bytes = rows.iter().map(size).sum();
            self.write_node(pages, level, &full);
        }
    }

    fn write_node(&mut self, pages: &mut PageWriter, level: usize, rows: &[Row]) {
        let id = pages.write(if level == 0 { LEAF } else { BRANCH }, false, rows);
        self.push_at(pages, level + 1, (rows[0].0.clone(), id.to_le_bytes().into()));
    }

    /// Writes the remaining nodes. Returns the value that represents this bucket in the root bucket.
    fn finish(mut self, pages: &mut PageWriter) -> Vec<u8> {
        let mut level = 0;
        let mut bucket = vec![0; HEADER_BYTES];
        while level + 1 < self.0.len() {
            let (rows, _) = std::mem::take(&mut self.0[level]);
            self.write_node(pages, level, &rows);
            level += 1;
        }
        let (rows, bytes) = self.0.pop().unwrap_or_default();
        if level == 0 && bytes < PAGE_BYTES / 4 {
            // A small bucket is stored inline: its leaf follows the bucket's header.
            encode_node(&mut bucket, 0, LEAF, false, &rows);
        } else {
            let root = pages.write(if level == 0 { LEAF } else { BRANCH }, false, &rows);
            bucket[..8].copy_from_slice(&root.to_le_bytes());
        }
        bucket
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_of_any_depth_is_read_back_and_buffers_one_node_for_each_level() {
        for count in 0..40 {
            let rows: Vec<Row> = (0..count).map(|number| (vec![number; 9000], vec![number; 10])).collect();
            let mut pages = PageWriter::default();
            let mut tree = BucketBuilder::default();
            let mut read = Vec::new();
            rows.iter().for_each(|row| tree.push(&mut pages, row.clone()));
            assert!(tree.0.iter().all(|(_, bytes)| *bytes <= NODE_BYTES));
            let file = [pages.finish([("b", tree)]), pages.unsent].concat();
            let mut collect = |key: &[u8], value: &[u8]| {
                read.push((key.to_vec(), value.to_vec()));
                Ok(())
            };
            Reader::open(std::io::Cursor::new(file)).unwrap().scan("b", &mut collect).unwrap();
            assert!(read == rows, "{count} rows");
        }
    }

    #[test]
    fn a_tree_that_is_too_deep_is_corrupted() {
        let is_read = |levels: usize| {
            let mut pages = PageWriter::default();
            let leaf = pages.write(LEAF, false, &[]);
            let root =
                (1..levels).fold(leaf, |id, _| pages.write(BRANCH, false, &[(vec![1], id.to_le_bytes().into())]));
            let file = [pages.finish([]), pages.unsent].concat();
            let mut reader = Reader { page_budget: 100, ..Reader::open(std::io::Cursor::new(file)).unwrap() };
            reader.walk(root, 0, &mut |_, _| Ok(())).is_ok()
        };
        assert_eq!([DEPTH_MAX, DEPTH_MAX + 1].map(is_read), [true, false]);
    }

    #[test]
    fn a_node_that_is_too_large_is_rejected_before_it_is_read() {
        let read = |pages: u64| {
            let file = std::io::Cursor::new((u128::from(pages - 1) << 96).to_le_bytes());
            let meta = Meta { page_bytes: PAGE_BYTES as u64, root: 0, pages, transaction: 0 };
            Reader { file, meta, page_budget: pages }.read_node(0)
        };
        let pages = NODE_BYTES_MAX / PAGE_BYTES as u64;
        assert!(matches!(read(pages), Err(DatabaseError::CutOff)));
        assert!(matches!(read(pages + 1), Err(DatabaseError::Corrupted(_))));
    }
}
