/*
** Holdfast: lets the host's functions read and make values without the stack.
** No garbage is collected between lua_beginhost and lua_endhost, so every value that the host has seen
** or made stays valid until then. Nothing between them raises an error. See engine/script/bridge/value.rs.
*/

#define lhost_c
#define LUA_CORE

#include "lua.h"

#include "ldo.h"
#include "lfunc.h"
#include "lgc.h"
#include "lstate.h"
#include "lstring.h"
#include "ltable.h"
#include "lwork.h"


/* the slots that must be free beside the arguments; with more arguments a call fails on every member */
#define HOSTSLOTS	(LUA_MINSTACK + 2)


/* a running function of the host */
typedef struct lua_HostCall {
  const TValue *args;
  int count, hookcount;
  void *shared;  /* its first upvalue */
  const void *function;  /* the upvalue of its second upvalue */
  Table *env;  /* the environment of that one */
  size_t heapbytes;
} lua_HostCall;


static int takeframe (lua_State *L);


static void takeframes (lua_State *L, int n) {
  int count = L->hookcount;
  L->hookcount = MAX_INT;
  lua_pushcfunction(L, takeframe);
  lua_pushinteger(L, n - 1);
  L->hookcount = count;
  lua_call(L, 1, 0);
  L->hookcount = count;
}


/* raises the error that `n' nested calls would */
static inline void needframes (lua_State *L, int n) {
  if (n > 0 && (L->nCcalls + n >= LUAI_MAXCCALLS || L->ci - L->base_ci + n >= LUAI_MAXCALLS))
    takeframes(L, n);
}


static int takeframe (lua_State *L) {
  needframes(L, cast_int(lua_tointeger(L, 1)));
  return 0;
}


/* the values in the running function's frame, which move when the stack grows or garbage is collected */
LUA_API const TValue *lua_frame (lua_State *L, size_t *count) {
  *count = cast(size_t, L->top - L->base);
  return L->base;
}


/*
** Charges `work' and one for each argument. What follows in the interpreter is not charged, because the
** host counts for itself. The call needs one more frame, as it does on members of older releases.
*/
LUA_API void lua_beginhost (lua_State *L, size_t work, lua_HostCall *call) {
  const TValue *upvalues = curr_func(L)->c.upvalue;
  size_t count = cast(size_t, L->top - L->base);
  luaW_charge(L, work + count);
  if (count + HOSTSLOTS > LUAI_MAXCSTACK) {
    lua_pushliteral(L, "stack overflow");
    lua_error(L);
  }
  needframes(L, 1);
  call->args = L->base;
  call->count = cast_int(count);
  call->shared = pvalue(&upvalues[0]);
  call->function = pvalue(&clvalue(&upvalues[1])->c.upvalue[0]);
  call->env = clvalue(&upvalues[1])->c.env;
  call->heapbytes = G(L)->totalbytes;
  call->hookcount = L->hookcount;
}


/* replaces the arguments by `n' slots, which the host must fill; NULL if there is no memory for them */
LUA_API TValue *lua_hostresults (lua_State *L, int n) {
  L->top = L->base;
  if (n + 4 > LUA_MINSTACK && !lua_checkstack(L, n + 4)) return NULL;
  L->top += n;
  return L->base;
}


/*
** Lets the collector take the steps that were due at the call's `allocations'. Each of those needs a
** second frame on members of older releases, unless `frames' is 1.
*/
LUA_API void lua_endhost (lua_State *L, const lua_HostCall *call, size_t allocations, int frames) {
  global_State *g = G(L);
  L->hookcount = call->hookcount;
  if (allocations == 0) return;
  needframes(L, frames);
  if (g->totalbytes > call->heapbytes + g->heaplimit/16 &&
      g->totalbytes + (g->totalbytes - call->heapbytes) > g->heaplimit)
    luaC_fullgc(L);  /* another such call would not fit beside the garbage */
  while (allocations-- > 0 && g->totalbytes >= g->GCthreshold)
    luaC_step(L);
}


/* raises Lua's own error for a lack of memory, which has no position and calls no handler */
LUA_API void lua_nomemory (lua_State *L) {
  luaD_throw(L, LUA_ERRMEM);
}


/*
** Runs `f', which adds `bytes' to the heap and may enlarge one table. Returns 0 if memory has run out.
** Far from the limit that cannot happen, so the cost of catching it is spared.
*/
static inline int allocating (lua_State *L, size_t bytes, Pfunc f, void *ud) {
  const global_State *g = G(L);
  size_t total = g->totalbytes + bytes;
  ptrdiff_t top;
  if (total < ((size_t)64 << 20) && total * 16 < g->heaplimit) {
    f(L, ud);
    return 1;
  }
  top = savestack(L, L->top);
  return luaD_pcall(L, f, ud, top, 0) == 0 || (L->top = restorestack(L, top), 0);
}


typedef struct Making {
  const void *from;
  size_t len;
  Table *table;
  void *made;
} Making;


static void makestring (lua_State *L, void *ud) {
  Making *m = cast(Making *, ud);
  m->made = luaS_newlstr(L, cast(const char *, m->from), m->len);
}

/* Like the functions below, it returns NULL or 0 if memory has run out. */
LUA_API TString *lua_makestring (lua_State *L, const char *s, size_t len) {
  Making m = {s, len, NULL, NULL};
  allocating(L, len, makestring, &m);
  return cast(TString *, m.made);
}


static void maketable (lua_State *L, void *ud) {
  Making *m = cast(Making *, ud);
  Table *t = luaH_new(L, 0, 0);
  t->metatable = m->table;
  m->made = t;
}

LUA_API Table *lua_maketable (lua_State *L, Table *metatable) {
  Making m = {NULL, 0, metatable, NULL};
  allocating(L, 0, maketable, &m);
  return cast(Table *, m.made);
}


static void makefunction (lua_State *L, void *ud) {
  Making *m = cast(Making *, ud);
  Closure *f = luaF_newCclosure(L, 1, m->table != NULL ? m->table : hvalue(gt(L)));
  f->c.f = takeframe;  /* no script can reach it */
  setpvalue(&f->c.upvalue[0], cast(void *, m->from));
  m->made = f;
}

/* makes the second upvalue of a function of the host: see lua_HostCall */
LUA_API Closure *lua_makefunction (lua_State *L, const void *function, Table *env) {
  Making m = {function, 0, env, NULL};
  allocating(L, 0, makefunction, &m);
  return cast(Closure *, m.made);
}


static void setentry (lua_State *L, void *ud) {
  Making *m = cast(Making *, ud);
  const TValue *entry = cast(const TValue *, m->from);
  setobj2t(L, luaH_set(L, m->table, &entry[0]), &entry[1]);
  luaC_barriert(L, m->table, &entry[1]);
}

/* `entry' is a key, which is neither nil nor NaN, and its value */
LUA_API int lua_setentry (lua_State *L, Table *t, const TValue *entry) {
  Making m = {entry, 0, t, NULL};
  return allocating(L, 0, setentry, &m);
}


LUA_API const TValue *lua_getelement (Table *t, int index) {
  return luaH_getnum(t, index);
}


LUA_API int lua_getborder (lua_State *L, Table *t) {
  return luaH_getn(L, t);
}


LUA_API int lua_readnumber (const TString *s, lua_Number *n) {
  return luaO_str2d(getstr(s), n);
}


/* writes a number into `s', which has LUAI_MAXNUMBER2STR bytes, and returns its length */
LUA_API int lua_writenumber (char *s, lua_Number n) {
  return lua_number2str(s, n);
}


/* pops a value into the table at `table' in the registry, under the string at `name' there */
LUA_API void lua_setregistered (lua_State *L, int table, int name) {
  Table *t = hvalue(luaH_getnum(hvalue(registry(L)), table));
  setobj2t(L, luaH_setstr(L, t, rawtsvalue(luaH_getnum(hvalue(registry(L)), name))), L->top - 1);
  luaC_barriert(L, t, L->top - 1);
  L->top--;
}


/*
** Pushes the table at `ref' in the registry, as if it were new and had room for `n' elements.
** This and the next function are for the arguments of a run, and may raise a memory error.
*/
LUA_API void lua_reusetable (lua_State *L, int ref, int n) {
  lua_rawgeti(L, LUA_REGISTRYINDEX, ref);
  luaH_reset(L, hvalue(L->top - 1), n);
  luaC_checkGC(L);
}


/* stores a string in the array part of the table on top of the stack, counted from 0 */
LUA_API void lua_storestring (lua_State *L, int i, const char *s, size_t len) {
  Table *t = hvalue(L->top - 1);
  luaC_checkGC(L);
  setsvalue(L, &t->array[i], luaS_newlstr(L, s, len));
  luaC_barriert(L, t, &t->array[i]);
}
