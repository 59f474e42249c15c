//! Lua's values, read where the interpreter has them.
//!
//! Invariant: during the lifetime `'a` of a value, the interpreter runs no script, collects no garbage
//! and does not move its stack. So values need no place on that stack, and cost nothing to copy.
//! The structures mirror those of `lobject.h` in `server/lua`.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint, c_void};
use std::marker::PhantomData;
use std::ptr::{self, NonNull};
use std::slice;

use mlua::ffi::{self, lua_State};

// Holdfast's additions to Lua: server/lua/lua-5.1.5/lhost.c. None of these raises.
unsafe extern "C" {
    fn lua_frame(state: *mut lua_State, count: *mut usize) -> *const c_void;
    fn lua_getelement(table: *mut c_void, index: c_int) -> *const c_void;
    fn lua_readnumber(text: *const c_void, number: *mut f64) -> c_int;
}

/// A value of a script.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(Text<'a>),
    Table(Table<'a>),
    Function(Function<'a>),
    /// `cjson.null`
    Null,
    /// A coroutine. It is stored as nil, because no library passes one on.
    Thread,
    /// Any userdata but `cjson.null`. It is stored as nil too.
    Userdata,
}

impl Value<'_> {
    /// Lua's name of its type.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table(_) => "table",
            Self::Function(_) => "function",
            Self::Thread => "thread",
            Self::Null | Self::Userdata => "userdata",
        }
    }
}

/// Lua's `TValue`: a value in a table or on the stack.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Slot<'a> {
    payload: Payload,
    tag: c_int,
    lifetime: PhantomData<&'a ()>,
}

#[repr(C)]
#[derive(Clone, Copy)]
union Payload {
    pointer: *mut c_void,
    number: f64,
    boolean: c_int,
}

impl<'a> Slot<'a> {
    #[inline]
    pub(super) fn new(value: Value<'a>) -> Self {
        let pointer = |pointer| Payload { pointer };
        let (tag, payload) = match value {
            Value::Nil | Value::Thread | Value::Userdata => {
                (ffi::LUA_TNIL, pointer(ptr::null_mut()))
            }
            Value::Boolean(yes) => (ffi::LUA_TBOOLEAN, Payload { boolean: c_int::from(yes) }),
            Value::Number(number) => (ffi::LUA_TNUMBER, Payload { number }),
            Value::String(text) => (ffi::LUA_TSTRING, pointer(text.0.as_ptr().cast())),
            Value::Table(table) => (ffi::LUA_TTABLE, pointer(table.as_ptr())),
            Value::Function(function) => (ffi::LUA_TFUNCTION, pointer(function.0.as_ptr())),
            Value::Null => (ffi::LUA_TLIGHTUSERDATA, pointer(ptr::null_mut())),
        };
        Self { payload, tag, lifetime: PhantomData }
    }

    #[inline]
    pub(crate) fn value(self) -> Value<'a> {
        // SAFETY: the tag says which field is set, and an object's pointer is never null.
        unsafe {
            let object = || NonNull::new_unchecked(self.payload.pointer);
            match self.tag {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(self.payload.boolean != 0),
                ffi::LUA_TNUMBER => Value::Number(self.payload.number),
                ffi::LUA_TSTRING => Value::String(Text::new(object())),
                ffi::LUA_TTABLE => Value::Table(Table::new(object())),
                ffi::LUA_TFUNCTION => Value::Function(Function::new(object())),
                ffi::LUA_TTHREAD => Value::Thread,
                ffi::LUA_TLIGHTUSERDATA if self.payload.pointer.is_null() => Value::Null,
                _ => Value::Userdata,
            }
        }
    }

    #[inline]
    fn is_nil(self) -> bool {
        self.tag == ffi::LUA_TNIL
    }
}

/// The values on the stack of the running function. The caller must uphold the invariant for `'a`.
#[inline]
pub(super) unsafe fn frame<'a>(state: *mut lua_State) -> &'a [Slot<'a>] {
    let mut count = 0;
    // SAFETY: the interpreter returns the start and the length of a part of its stack.
    unsafe { slice::from_raw_parts(lua_frame(state, &raw mut count).cast(), count) }
}

/// The value on top of the stack. As for [`frame`].
#[inline]
pub(super) unsafe fn top<'a>(state: *mut lua_State) -> Value<'a> {
    // SAFETY: the caller's promise.
    unsafe { frame(state) }.last().map_or(Value::Nil, |slot| slot.value())
}

/// Lua's `TString`, which its bytes and a zero follow.
#[repr(C, align(8))]
struct RawText {
    next: *mut c_void,
    flags: [u8; 3],
    hash: c_uint,
    len: usize,
}

/// A string.
#[derive(Clone, Copy)]
pub(crate) struct Text<'a>(NonNull<RawText>, PhantomData<&'a ()>);

impl<'a> Text<'a> {
    /// `object` must be a string that lives for `'a`.
    #[inline]
    pub(super) unsafe fn new(object: NonNull<c_void>) -> Self {
        Self(object.cast(), PhantomData)
    }

    #[inline]
    pub(crate) fn as_bytes(self) -> &'a [u8] {
        // SAFETY: the string lives for `'a`, and its bytes never change.
        unsafe { slice::from_raw_parts(self.0.add(1).as_ptr().cast(), (*self.0.as_ptr()).len) }
    }

    /// The number that Lua's arithmetic would take it for.
    pub(crate) fn to_number(self) -> Option<f64> {
        let mut number = 0.0;
        // SAFETY: it only reads the string.
        (unsafe { lua_readnumber(self.0.as_ptr().cast(), &raw mut number) } != 0).then_some(number)
    }
}

/// A function, which can only be stored.
#[derive(Clone, Copy)]
pub(crate) struct Function<'a>(NonNull<c_void>, PhantomData<&'a ()>);

impl Function<'_> {
    /// `object` must be a function that lives for the lifetime.
    #[inline]
    pub(super) unsafe fn new(object: NonNull<c_void>) -> Self {
        Self(object, PhantomData)
    }
}

/// Lua's `Table`.
#[repr(C)]
struct RawTable {
    next: *mut c_void,
    flags: [u8; 3],
    log2_node_count: u8,
    id: c_uint,
    metatable: *mut c_void,
    array: *const c_void,
    nodes: *const c_void,
    last_free: *const c_void,
    gray_list: *mut c_void,
    array_len: c_int,
}

/// Lua's `Node`: an entry outside the array part.
#[repr(C)]
#[derive(Clone, Copy)]
struct Node<'a> {
    value: Slot<'a>,
    key_payload: Payload,
    key_tag: c_int,
    next: *const Self,
}

/// A table. No method calls a metamethod. Each reads the table anew, because a store may move its parts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Table<'a>(NonNull<RawTable>, PhantomData<&'a ()>);

impl<'a> Table<'a> {
    /// `object` must be a table that lives for `'a`.
    #[inline]
    pub(super) unsafe fn new(object: NonNull<c_void>) -> Self {
        Self(object.cast(), PhantomData)
    }

    #[inline]
    pub(super) fn as_ptr(self) -> *mut c_void {
        self.0.as_ptr().cast()
    }

    /// Tells it from all other tables that are alive. No script may learn it.
    pub(crate) fn address(self) -> usize {
        self.0.addr().get()
    }

    #[inline]
    fn raw(self) -> RawTable {
        // SAFETY: the table lives for `'a`.
        unsafe { self.0.read() }
    }

    #[inline]
    pub(crate) fn metatable(self) -> Option<Self> {
        // SAFETY: a metatable lives as long as its table.
        NonNull::new(self.raw().metatable).map(|object| unsafe { Self::new(object) })
    }

    /// The number of elements that its array part has room for.
    #[inline]
    pub(crate) fn array_len(self) -> usize {
        self.raw().array_len as usize
    }

    #[inline]
    fn array_slot(self, place: usize) -> Option<Slot<'a>> {
        // SAFETY: the place is within the array part.
        (place < self.array_len())
            .then(|| unsafe { *self.raw().array.cast::<Slot<'a>>().add(place) })
    }

    #[inline]
    fn node(self, place: usize) -> Option<Node<'a>> {
        let raw = self.raw();
        // SAFETY: the place is within the nodes, of which there is always at least one.
        (place < 1 << raw.log2_node_count)
            .then(|| unsafe { *raw.nodes.cast::<Node<'a>>().add(place) })
    }

    /// `table[index]`
    #[inline]
    pub(crate) fn element(self, index: i64) -> Value<'a> {
        if let Some(slot) = self.array_slot((index as usize).wrapping_sub(1)) {
            return slot.value();
        }
        let Ok(index) = c_int::try_from(index) else {
            let is_it = |key| matches!(key, Value::Number(n) if n == index as f64);
            return self
                .pairs()
                .find(|(key, _)| is_it(*key))
                .map_or(Value::Nil, |(_, value)| value);
        };
        // SAFETY: it returns a slot of the table, or a constant nil.
        unsafe { *lua_getelement(self.as_ptr(), index).cast::<Slot<'a>>() }.value()
    }

    /// `table[name]`
    #[inline]
    pub(crate) fn field(self, name: Text<'_>) -> Value<'a> {
        let raw = self.raw();
        // SAFETY: the mask keeps the place within the nodes, and each node leads to another or to none.
        // Equal strings are one object.
        unsafe {
            let place = (*name.0.as_ptr()).hash as usize & ((1 << raw.log2_node_count) - 1);
            let mut next = raw.nodes.cast::<Node<'a>>().add(place);
            while let Some(node) = next.as_ref() {
                if node.key_tag == ffi::LUA_TSTRING
                    && node.key_payload.pointer == name.0.as_ptr().cast()
                {
                    return node.value.value();
                }
                next = node.next;
            }
        }
        Value::Nil
    }

    /// Its keys and values, in the order of `next`.
    #[inline]
    pub(crate) fn pairs(self) -> Pairs<'a> {
        Pairs { table: self, place: 0 }
    }
}

/// The result of [`Table::pairs`].
pub(crate) struct Pairs<'a> {
    table: Table<'a>,
    /// Counts through the array part, and then through the nodes.
    place: usize,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Value<'a>, Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        while let Some(slot) = self.table.array_slot(self.place) {
            self.place += 1;
            if !slot.is_nil() {
                return Some((Value::Number(self.place as u32 as f64), slot.value()));
            }
        }
        loop {
            let node = self.table.node(self.place - self.table.array_len())?;
            self.place += 1;
            // The key of a nil may have been collected.
            if !node.value.is_nil() {
                let key =
                    Slot { payload: node.key_payload, tag: node.key_tag, lifetime: PhantomData };
                return Some((key.value(), node.value.value()));
            }
        }
    }
}
