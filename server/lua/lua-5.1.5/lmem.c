/*
** $Id: lmem.c,v 1.70.1.1 2007/12/27 13:02:25 roberto Exp $
** Interface to Memory Manager
** See Copyright Notice in lua.h
*/


#include <stddef.h>
#include <string.h>

#define lmem_c
#define LUA_CORE

#include "lua.h"

#include "ldebug.h"
#include "ldo.h"
#include "lmem.h"
#include "lobject.h"
#include "lstate.h"



/*
** About the realloc function:
** void * frealloc (void *ud, void *ptr, size_t osize, size_t nsize);
** (`osize' is the old size, `nsize' is the new size)
**
** Lua ensures that (ptr == NULL) iff (osize == 0).
**
** * frealloc(ud, NULL, 0, x) creates a new block of size `x'
**
** * frealloc(ud, p, x, 0) frees the block `p'
** (in this specific case, frealloc must return NULL).
** particularly, frealloc(ud, NULL, 0, 0) does nothing
** (which is equivalent to free(NULL) in ANSI C)
**
** frealloc returns NULL if it cannot create or reallocate the area
** (any reallocation to an equal or smaller size cannot fail!)
*/



#define MINSIZEARRAY	4


void *luaM_growaux_ (lua_State *L, void *block, int *size, size_t size_elems,
                     int limit, const char *errormsg) {
  void *newblock;
  int newsize;
  if (*size >= limit/2) {  /* cannot double it? */
    if (*size >= limit)  /* cannot grow even a little? */
      luaG_runerror(L, errormsg);
    newsize = limit;  /* still have at least one free place */
  }
  else {
    newsize = (*size)*2;
    if (newsize < MINSIZEARRAY)
      newsize = MINSIZEARRAY;  /* minimum size */
  }
  newblock = luaM_reallocv(L, block, *size, newsize, size_elems);
  *size = newsize;  /* update only when everything else is OK */
  return newblock;
}


void *luaM_toobig (lua_State *L) {
  luaG_runerror(L, "memory allocation error: block too big");
  return NULL;  /* to avoid warnings */
}



/*
** Holdfast: the bytes by which the allocator rounds a block up. It must agree with `block_len' in server/alloc.
*/
static size_t slack (size_t size) {
  size_t last = size - 1;
  if (last < 8) return ~last & 7;
  if (last >= 512 << 10) return 0;  /* also for no block at all */
  return ~last & (~(size_t)0 >> (__builtin_clzl(last | 64) + 3));
}


/*
** Holdfast: most blocks are small and short-lived, so freed ones wait in lists for their next use. Their
** sizes are rounded up no further than the allocator would round them.
*/
#ifndef LUAI_MAXSPARE
#define LUAI_MAXSPARE	((size_t)512 << 10)
#endif

#define issmall(size)	((size) - 9 <= SPARESIZES * SPARESTEP - 9)
#define sparelist(size)	(((size) - 1) / SPARESTEP)
#define rounded(size)	(issmall(size) ? (sparelist(size) + 1) * SPARESTEP : (size))


static void *obtain (global_State *g, size_t size) {
  if (issmall(size) && g->spare[sparelist(size)] != NULL) {
    void *block = g->spare[sparelist(size)];
    g->spare[sparelist(size)] = *cast(void **, block);
    g->sparebytes -= size + slack(size);
    return block;
  }
  return (*g->frealloc)(g->ud, NULL, 0, rounded(size));
}


static void release (global_State *g, void *block, size_t size) {
  if (issmall(size) && g->sparebytes < LUAI_MAXSPARE) {
    *cast(void **, block) = g->spare[sparelist(size)];
    g->spare[sparelist(size)] = block;
    g->sparebytes += size + slack(size);
  }
  else (*g->frealloc)(g->ud, block, rounded(size), 0);
}


void luaM_freespare (lua_State *L) {
  global_State *g = G(L);
  size_t i;
  for (i = 0; i < SPARESIZES; i++) {
    while (g->spare[i] != NULL) {
      void *block = g->spare[i];
      g->spare[i] = *cast(void **, block);
      (*g->frealloc)(g->ud, block, (i + 1) * SPARESTEP, 0);
    }
  }
  g->sparebytes = 0;
}


static void refuse (lua_State *L) {
  global_State *g = G(L);
  /* the script may catch the error, so the host would not learn of it */
  if (g->interrupt != NULL) (void)(*g->interrupt)(g->interruptud, LUA_REFUSED);
  luaD_throw(L, LUA_ERRMEM);
}


/* Holdfast: the two common cases of luaM_realloc_, which the compiler can simplify for a known size */

inline void *luaM_malloc_ (lua_State *L, size_t size) {
  global_State *g = G(L);
  void *block;
  if (size == 0) return NULL;
  if (size > g->heaplimit || g->totalbytes > g->heaplimit - size) refuse(L);
  block = obtain(g, size);
  if (block == NULL) refuse(L);
  g->totalbytes += size;
  g->slack += slack(size);
  return block;
}


inline void luaM_free_ (lua_State *L, void *block, size_t size) {
  global_State *g = G(L);
  if (size == 0) return;
  release(g, block, size);
  g->totalbytes -= size;
  g->slack -= slack(size);
}


/*
** generic allocation routine.
*/
void *luaM_realloc_ (lua_State *L, void *block, size_t osize, size_t nsize) {
  global_State *g = G(L);
  lua_assert((osize == 0) == (block == NULL));
  if (osize == 0) return luaM_malloc_(L, nsize);  /* Holdfast: from here to the next assertion */
  if (nsize == 0) {
    luaM_free_(L, block, osize);
    return NULL;
  }
  if (nsize > osize && (nsize > g->heaplimit || g->totalbytes - osize > g->heaplimit - nsize))
    refuse(L);
  if (issmall(osize) || issmall(nsize)) {
    void *old = block;
    block = obtain(g, nsize);
    if (block == NULL) refuse(L);
    memcpy(block, old, osize < nsize ? osize : nsize);
    release(g, old, osize);
  }
  else {
    block = (*g->frealloc)(g->ud, block, osize, nsize);
    if (block == NULL) refuse(L);
  }
  lua_assert((nsize == 0) == (block == NULL));
  g->totalbytes = (g->totalbytes - osize) + nsize;
  g->slack = (g->slack - slack(osize)) + slack(nsize);  /* Holdfast */
  return block;
}

