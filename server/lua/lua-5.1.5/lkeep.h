/*
** Holdfast: keeps the objects of a loaded library as they are, whatever a call does to them.
** Whatever changes a table, an upvalue or a function must call luaP_touch first.
*/

#ifndef lkeep_h
#define lkeep_h

#include "lgc.h"
#include "lstate.h"

/*
** What an object was before this run. With a `slot', that had the value `old'. Without one, `old' is a
** copy of a table, or the number of a function.
*/
typedef struct Change {
  GCObject *object;
  TValue *slot;
  TValue old;
} Change;

#define luaP_iskept(o)	testbit(obj2gco(o)->gch.marked, KEPTBIT)

/* saves a kept object before its first change in a run; may raise a memory error */
#define luaP_touch(L,o)	{ if (luaP_iskept(o)) luaP_save(L, obj2gco(o)); }

LUAI_FUNC void luaP_save (lua_State *L, GCObject *o);

#endif
