//! The bytes of members, in cells of a few sizes, named by 32-bit handles.
//!
//! A cell is `[length: u8 | H bytes of the collection | member]`, rounded up to a multiple of 8
//! bytes. Cells of one size fill pages of 1,024. So a member costs no allocation and no pointer,
//! and dropping a million members frees a thousand pages. Longer members have an allocation each. A
//! freed cell holds the index of the next free cell of its page. An empty page is freed.

use std::ops::Range;

use holdfast_alloc::cow::{BlockImage, CowBlock, CowBytes};
use holdfast_alloc::defrag::{Defrag, Mover};

/// Names a cell; never zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Handle(pub(super) u32);

/// Cell sizes are multiples of this.
const STEP: usize = 8;
/// Class `n` holds cells of `n` steps. Class 0 holds the long members, with an allocation each.
const CLASSES: usize = 1 << (32 - INDEX_BITS);
/// Bits of a handle that are the index within its class.
const INDEX_BITS: u32 = 27;
/// Cells per page.
const PAGE_CELLS: usize = 1 << PAGE_BITS;
const PAGE_BITS: u32 = 10;
/// Maximum number of pages of a class.
const PAGES_MAX: usize = 1 << (INDEX_BITS - PAGE_BITS);
/// Ends the list of a page's free cells.
const NO_CELL: u16 = u16::MAX;
const IN_USE: &str = "Invariant: a handle names a member";

impl Handle {
    /// The handle of no cell.
    pub(crate) const NONE: Self = Self(0);

    /// The handle as a number, for an index of members.
    pub(crate) fn number(self) -> u32 {
        self.0
    }

    /// The handle with this [`Handle::number`].
    pub(crate) fn of_number(number: u32) -> Self {
        Self(number)
    }

    fn new(class: usize, index: usize) -> Self {
        Self((class as u32) << INDEX_BITS | index as u32)
    }

    #[inline]
    fn class(self) -> usize {
        (self.0 >> INDEX_BITS) as usize
    }

    #[inline]
    fn index(self) -> usize {
        (self.0 & ((1 << INDEX_BITS) - 1)) as usize
    }
}

/// Members, each with `H` bytes of the collection that owns them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cells<const H: usize> {
    /// By cell size in steps; index 0 stays empty.
    classes: Vec<Class>,
    /// `[H bytes of the collection | member]` of members too long for a cell; index 0 is unused.
    long: Vec<Option<CowBytes>>,
    long_free: Vec<u32>,
    long_len: usize,
}

/// The cells of one size.
#[derive(Debug, Clone, Default)]
struct Class {
    pages: Vec<Page>,
    /// Invariant: exactly the pages with a free cell or with room for one.
    open: Vec<u32>,
}

#[derive(Debug, Clone)]
struct Page {
    bytes: CowBlock<Vec<u8>>,
    live: u16,
    free: u16,
}

impl Page {
    #[inline]
    fn is_open(&self, size: usize) -> bool {
        self.free != NO_CELL || self.bytes.len() < PAGE_CELLS * size
    }
}

impl Class {
    /// Takes a free cell of `size` bytes; `None` if the class is full.
    fn take(&mut self, size: usize) -> Option<usize> {
        let number = match self.open.last() {
            Some(number) => *number as usize,
            None => self.add_page(size)?,
        };
        let page = &mut self.pages[number];
        let cell = if page.free == NO_CELL {
            let cell = page.bytes.len() / size;
            page.bytes.extend_zeroed((cell + 1) * size);
            cell
        } else {
            let cell = usize::from(page.free);
            let at = cell * size;
            page.free = u16::from_le_bytes([page.bytes[at], page.bytes[at + 1]]);
            cell
        };
        page.live += 1;
        if !page.is_open(size) {
            self.open.pop();
        }
        Some(number << PAGE_BITS | cell)
    }

    #[cold]
    fn add_page(&mut self, size: usize) -> Option<usize> {
        let number = self.pages.len();
        if number == PAGES_MAX {
            return None;
        }
        let mut bytes = Vec::new();
        if number > 0 {
            // Only the first page grows as needed, because many sets are small.
            bytes.reserve_exact(PAGE_CELLS * size);
        }
        self.pages.push(Page { bytes: CowBlock::new(bytes), live: 0, free: NO_CELL });
        self.open.push(number as u32);
        Some(number)
    }

    fn give_back(&mut self, index: usize, size: usize) {
        let (number, cell) = (index >> PAGE_BITS, index % PAGE_CELLS);
        let page = &mut self.pages[number];
        if !page.is_open(size) {
            self.open.push(number as u32);
        }
        page.live -= 1;
        if page.live == 0 {
            page.bytes = CowBlock::default();
            page.free = NO_CELL;
            return;
        }
        let at = cell * size;
        let next = page.free.to_le_bytes();
        page.bytes.overwrite(at..at + 2, move |link| link.copy_from_slice(&next));
        page.free = cell as u16;
    }

    #[inline]
    fn cell(&self, index: usize, size: usize) -> &[u8] {
        &self.pages[index >> PAGE_BITS].bytes[index % PAGE_CELLS * size..][..size]
    }

    /// Lets `write` change a part of a cell.
    #[inline]
    fn overwrite(
        &mut self,
        index: usize,
        size: usize,
        part: Range<usize>,
        write: impl Fn(&mut [u8]),
    ) {
        let at = index % PAGE_CELLS * size;
        self.pages[index >> PAGE_BITS].bytes.overwrite(at + part.start..at + part.end, write);
    }
}

impl<const H: usize> Cells<H> {
    /// Stores a member.
    pub(super) fn insert(&mut self, member: &[u8], owned: [u8; H]) -> Handle {
        let smallest = (1 + H + member.len()).div_ceil(STEP);
        // A class is full after 2^27 members of one size; the next larger class then takes more.
        for class in smallest..CLASSES {
            if self.classes.len() <= class {
                self.classes.resize_with(class + 1, Class::default);
            }
            let size = class * STEP;
            if let Some(index) = self.classes[class].take(size) {
                self.classes[class].overwrite(index, size, 0..size, move |cell| {
                    cell[0] = member.len() as u8;
                    cell[1..=H].copy_from_slice(&owned);
                    crate::value::copy(&mut cell[1 + H..1 + H + member.len()], member);
                });
                return Handle::new(class, index);
            }
        }
        self.insert_long(member, owned)
    }

    #[cold]
    fn insert_long(&mut self, member: &[u8], owned: [u8; H]) -> Handle {
        let bytes = CowBytes::concat(&[&owned, member]);
        self.long_len += bytes.heap_len();
        if let Some(index) = self.long_free.pop() {
            self.long[index as usize] = Some(bytes);
            return Handle::new(0, index as usize);
        }
        if self.long.is_empty() {
            self.long.push(None);
        }
        let index = self.long.len();
        assert!(
            index < 1 << INDEX_BITS,
            "Invariant: fewer than 2^27 members are longer than a cell"
        );
        self.long.push(Some(bytes));
        Handle::new(0, index)
    }

    /// Frees a member's cell.
    pub(super) fn remove(&mut self, handle: Handle) {
        let (class, index) = (handle.class(), handle.index());
        if class == 0 {
            self.long_len -= self.long[index].take().expect(IN_USE).heap_len();
            self.long_free.push(index as u32);
        } else {
            self.classes[class].give_back(index, class * STEP);
        }
    }

    /// A member's bytes.
    #[inline]
    pub(super) fn member(&self, handle: Handle) -> &[u8] {
        let class = handle.class();
        if class == 0 {
            return &self.long[handle.index()].as_ref().expect(IN_USE)[H..];
        }
        let cell = self.classes[class].cell(handle.index(), class * STEP);
        &cell[1 + H..][..usize::from(cell[0])]
    }

    /// Gives `add` the first and the last address of a member's cell.
    #[inline]
    pub(super) fn prefetch(&self, handle: Handle, mut add: impl FnMut(*const u8)) {
        let class = handle.class();
        if class > 0 {
            let cell = self.classes[class].cell(handle.index(), class * STEP);
            cell.first().into_iter().chain(cell.last()).for_each(|byte| add(byte));
        }
    }

    /// The `H` bytes stored beside the member.
    #[inline]
    pub(super) fn owned(&self, handle: Handle) -> [u8; H] {
        let class = handle.class();
        let bytes = if class == 0 {
            &self.long[handle.index()].as_ref().expect(IN_USE)[..H]
        } else {
            &self.classes[class].cell(handle.index(), class * STEP)[1..=H]
        };
        let mut owned = [0; H];
        owned.copy_from_slice(bytes);
        owned
    }

    #[inline]
    pub(super) fn set_owned(&mut self, handle: Handle, owned: [u8; H]) {
        let class = handle.class();
        let write = move |bytes: &mut [u8]| bytes.copy_from_slice(&owned);
        if class == 0 {
            write(&mut self.long[handle.index()].as_mut().expect(IN_USE)[..H]);
        } else {
            self.classes[class].overwrite(handle.index(), class * STEP, 1..1 + H, write);
        }
    }

    /// Approximate heap bytes.
    pub(super) fn memory_len(&self) -> usize {
        let pages: usize = self
            .classes
            .iter()
            .map(|class| {
                class.pages.capacity() * size_of::<Page>()
                    + class.pages.iter().map(|page| page.bytes.capacity()).sum::<usize>()
            })
            .sum();
        pages
            + self.classes.capacity() * size_of::<Class>()
            + self.long.capacity() * size_of::<CowBytes>()
            + self.long_len
    }
}

/// The cells as they were at one moment.
pub(super) struct CellsImage<const H: usize> {
    /// The pages of each class.
    classes: Vec<Vec<BlockImage>>,
    long: Vec<Option<CowBytes>>,
}

impl<const H: usize> CellsImage<H> {
    pub(super) fn of(cells: &Cells<H>) -> Self {
        let pages = |class: &Class| class.pages.iter().map(|page| page.bytes.image()).collect();
        Self { classes: cells.classes.iter().map(pages).collect(), long: cells.long.clone() }
    }

    /// Calls `found` with a member and the `H` bytes beside it.
    pub(super) fn read(&self, handle: Handle, found: impl FnOnce(&[u8], &[u8])) {
        let (class, index) = (handle.class(), handle.index());
        if class == 0 {
            let (owned, member) = self.long[index].as_ref().expect(IN_USE).split_at(H);
            return found(member, owned);
        }
        let cell = &mut [0; CLASSES * STEP][..class * STEP];
        self.classes[class][index >> PAGE_BITS].read(index % PAGE_CELLS * cell.len(), cell);
        found(&cell[1 + H..][..usize::from(cell[0])], &cell[1..=H]);
    }
}

impl Defrag for Page {
    fn defrag(&mut self, mover: &mut Mover) {
        self.bytes.defrag(mover);
    }
}

impl<const H: usize> Defrag for Cells<H> {
    fn defrag(&mut self, mover: &mut Mover) {
        self.classes.defrag(mover);
        for class in &mut self.classes {
            class.open.defrag(mover);
            mover.each(&mut class.pages);
        }
        mover.each(&mut self.long);
    }
}
