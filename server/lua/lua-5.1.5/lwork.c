/*
** Holdfast: work, the measure that ends a script: see lwork.h.
*/

#include <string.h>

#define lwork_c
#define LUA_CORE

#include "lua.h"

#include "ldebug.h"
#include "ldo.h"
#include "lstate.h"
#include "ltable.h"
#include "lwork.h"


/* the numbers of objects that scripts make begin here */
#define FIRSTID		(1u << 20)

/* see luaW_checkbuffer, bytes */
#define SMALLBUFFER	4096


LUA_API void lua_setinterrupt (lua_State *L, lua_Interrupt f, void *ud, int every) {
  G(L)->interrupt = f;
  G(L)->interruptud = ud;
  L->hookmask = cast_byte(f ? LUA_MASKCOUNT : 0);
  L->basehookcount = L->hookcount = every;
  G(L)->ending = 0;
  G(L)->allowance = 0;
  G(L)->lastid = FIRSTID;
  if (L->size_ci > LUAI_MAXCALLS)  /* has the last script caught an overflow in its last frame? */
    luaD_reallocCI(L, LUAI_MAXCALLS);
}


LUA_API void lua_setallowance (lua_State *L, size_t bytes) {
  G(L)->allowance = bytes;
  G(L)->allocated = 0;
  L->deepest = 0;
}


LUA_API size_t lua_allocated (lua_State *L) {
  return G(L)->allocated;
}


LUA_API void lua_setheaplimit (lua_State *L, size_t bytes) {
  G(L)->heaplimit = bytes;
}


LUA_API size_t lua_heapbytes (lua_State *L) {
  return G(L)->totalbytes;
}


LUA_API size_t lua_slack (lua_State *L) {
  return G(L)->slack + G(L)->sparebytes;
}


/* the slot with the table that an empty, read-only `t' shows; NULL for any other table */
static const TValue *shownby (lua_State *L, Table *t) {
  const TValue *shown;
  if (t->metatable == NULL || t->sizearray > 0 || t->lsizenode > 0 || !ttisnil(gval(t->node)) ||
      !ttisfunction(luaH_getstr(t->metatable, G(L)->tmname[TM_NEWINDEX])))
    return NULL;
  shown = luaH_getstr(t->metatable, G(L)->tmname[TM_INDEX]);
  return ttistable(shown) ? shown : NULL;
}


LUA_API void lua_identifyall (lua_State *L) {
  GCObject *o;
  int views = 0;
  lua_gc(L, LUA_GCCOLLECT, 0);
  for (o = G(L)->rootgc; o != NULL; o = o->gch.next) {
    int tt = o->gch.tt;
    if (tt == LUA_TTABLE || tt == LUA_TFUNCTION || tt == LUA_TUSERDATA || tt == LUA_TTHREAD)
      luaO_identify(L, o);
    if (tt == LUA_TTABLE && views + 1 < MAXVIEWS && shownby(L, gco2h(o)) != NULL) {
      gco2h(o)->view = ++views;
      G(L)->views[views] = shownby(L, gco2h(o));
    }
  }
  lua_assert(G(L)->lastid < FIRSTID);
}


LUA_API void lua_charge (lua_State *L, size_t work) {
  luaW_charge(L, work);
}


LUA_API void lua_passcount (lua_State *from, lua_State *to) {
  to->hookcount = from->hookcount;
}


/*
** Tells the host of the work since it was last told. Nothing on the Lua stack is touched unless
** an error is raised, so this may be called wherever an allocation may fail.
*/
void luaW_exhausted (lua_State *L, size_t work) {
  global_State *g = G(L);
  const void *error;
  if (g->interrupt == NULL) {
    L->hookcount = MAX_INT;
    return;
  }
  work += cast(size_t, L->basehookcount - L->hookcount);
  L->hookcount = L->basehookcount;
  error = (*g->interrupt)(g->interruptud, work);
  if (error != NULL) luaW_raise(L, error);
}


/*
** For work that has been charged and takes long: tells the host that the script is still at it.
** Answers the error that is to end the script, for callers that have something to free first.
*/
const void *luaW_pulse (lua_State *L) {
  global_State *g = G(L);
  return (g->interrupt == NULL) ? NULL : (*g->interrupt)(g->interruptud, 0);
}


void luaW_count (lua_State *L, size_t bytes) {
  global_State *g = G(L);
  const void *error;
  if (bytes <= g->allowance - g->allocated) {
    g->allocated += bytes;
    return;
  }
  g->allowance = 0;
  error = (*g->interrupt)(g->interruptud, LUA_OVERDRAWN);
  if (error != NULL) luaW_raise(L, error);
}


void luaW_countstack (lua_State *L, int slots) {
  size_t bytes = cast(size_t, L->top - L->stack + slots) * LUAW_VALUE +
                 cast(size_t, L->ci - L->base_ci) * LUAW_NODE;
  if (bytes > L->deepest) {
    size_t more = bytes - L->deepest;
    L->deepest = bytes;
    luaW_count(L, more);
  }
}


/*
** A buffer in which a string is built is not counted, because the string will be. But it must fit.
** Small ones always do: the host makes such userdata at times that depend on earlier scripts.
*/
void luaW_checkbuffer (lua_State *L, size_t bytes) {
  global_State *g = G(L);
  if (g->allowance != 0 && bytes > SMALLBUFFER && bytes > g->allowance - g->allocated)
    luaW_count(L, bytes);
}


void luaW_raise (lua_State *L, const void *error) {
  G(L)->allowance = 0;  /* for the error handler */
  G(L)->ending = 1;  /* see luaD_seterrorobj */
  L->hookcount = MAX_INT;  /* for the error handler */
  setpvalue(L->top, cast(void *, error));
  incr_top(L);
  luaG_errormsg(L);
}


void luaW_longcopy (lua_State *L, char *to, const char *from, size_t n) {
  while (n > LUAW_PIECE) {
    memcpy(to, from, LUAW_PIECE);
    to += LUAW_PIECE;
    from += LUAW_PIECE;
    n -= LUAW_PIECE;
    (void)luaW_pulse(L);
  }
  memcpy(to, from, n);
}
