/*
** Holdfast: what the host needs to keep a loaded library between calls: see lkeep.h.
*/

#define lkeep_c
#define LUA_CORE

#include "lua.h"

#include "lkeep.h"
#include "lmem.h"
#include "ltable.h"


/* all that a run has counted in the interpreter */
typedef struct lua_Counts {
  size_t allocated, deepest;
  int hookcount;
  unsigned int lastid;
} lua_Counts;


LUA_API void lua_getcounts (lua_State *L, lua_Counts *counts) {
  counts->allocated = G(L)->allocated;
  counts->deepest = L->deepest;
  counts->hookcount = L->hookcount;
  counts->lastid = G(L)->lastid;
}


LUA_API void lua_setcounts (lua_State *L, const lua_Counts *counts) {
  G(L)->allocated = counts->allocated;
  L->deepest = counts->deepest;
  L->hookcount = counts->hookcount;
  G(L)->lastid = counts->lastid;
}


/* calls `hook' whenever a function returns, until the next lua_setinterrupt; nothing is charged for it */
LUA_API void lua_hookreturns (lua_State *L, lua_Hook hook) {
  L->hook = hook;
  L->hookmask |= LUA_MASKRET;
}


/* the number of frames, without tail calls; 0 in a C function, such as the handler of an error */
LUA_API int lua_calldepth (lua_State *L) {
  return isLua(L->ci) ? cast_int(L->ci - L->base_ci) : 0;
}


/* keeps all that was made after the table or function on top of the stack; the list has the newest first */
LUA_API void lua_keepnewer (lua_State *L) {
  GCObject *o;
  for (o = G(L)->rootgc; o != gcvalue(L->top - 1); o = o->gch.next) {
    int tt = o->gch.tt;
    if (tt == LUA_TTABLE || tt == LUA_TFUNCTION || tt == LUA_TUPVAL)
      l_setbit(o->gch.marked, KEPTBIT);
  }
}


static void addchange (lua_State *L, GCObject *o, TValue *slot, const TValue *old) {
  global_State *g = G(L);
  Change *change;
  luaM_growvector(L, g->changes, g->nchanges, g->sizechanges, Change, MAX_INT, "too many changes");
  change = &g->changes[g->nchanges++];
  change->object = o;
  change->slot = slot;
  change->old = *old;
}


void luaP_save (lua_State *L, GCObject *o) {
  TValue old;
  if (o->gch.tt == LUA_TTABLE) {
    Table *copy = luaH_copy(L, gco2h(o));
    l_setbit(copy->marked, KEPTBIT);  /* so that the collector leaves its empty entries */
    sethvalue(L, &old, copy);
    addchange(L, o, NULL, &old);
  }
  else if (o->gch.tt == LUA_TUPVAL)
    addchange(L, o, gco2uv(o)->v, gco2uv(o)->v);
  else {
    CClosure *f = &gco2cl(o)->c;
    int i;
    for (i = 0; f->isC && i < f->nupvalues; i++)  /* the iterator of `gmatch' has its position there */
      addchange(L, o, &f->upvalue[i], &f->upvalue[i]);
    setnvalue(&old, cast_num(f->id));
    addchange(L, o, NULL, &old);
  }
  resetbit(o->gch.marked, KEPTBIT);
}


/* gives `t' the contents of its copy, and leaves its own to the collector */
static void restoretable (lua_State *L, Table *t, Table *copy) {
  Table changed = *t;
  t->flags = 0;
  t->id = copy->id;
  t->metatable = copy->metatable;
  t->array = copy->array;
  t->sizearray = copy->sizearray;
  t->node = copy->node;
  t->lsizenode = copy->lsizenode;
  t->lastfree = copy->lastfree;
  copy->array = changed.array;
  copy->sizearray = changed.sizearray;
  copy->node = changed.node;
  copy->lsizenode = changed.lsizenode;
  luaH_reset(L, copy, 0);
  if (isblack(obj2gco(t))) luaC_barrierback(L, t);
}


/* makes all kept objects what they were before this run; it never raises */
LUA_API void lua_undochanges (lua_State *L) {
  global_State *g = G(L);
  while (g->nchanges > 0) {
    Change *change = &g->changes[--g->nchanges];
    GCObject *o = change->object;
    if (change->slot != NULL) {
      setobj(L, change->slot, &change->old);
      luaC_barrier(L, o, &change->old);
    }
    else if (o->gch.tt == LUA_TTABLE)
      restoretable(L, gco2h(o), hvalue(&change->old));
    else
      o->ident.id = cast(unsigned int, nvalue(&change->old));
    l_setbit(o->gch.marked, KEPTBIT);
  }
  luaM_freearray(L, g->changes, g->sizechanges, Change);
  g->changes = NULL;
  g->sizechanges = 0;
}
