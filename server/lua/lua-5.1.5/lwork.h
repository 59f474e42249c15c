/*
** Holdfast: work, the measure that ends a script.
** A script is charged one for each instruction of the virtual machine. Whatever takes longer than
** an instruction charges for the rest: by the bytes and elements it touches, never by a clock, so
** that a script is charged the same on every machine and in every build.
** See lua_setinterrupt in lua.h and README.md.
*/

#ifndef lwork_h
#define lwork_h

#include "lstate.h"

/* bytes that are copied, hashed or compared for one charge */
#define luaW_bytes(n)	((n) >> 4)

/* how much is copied between two calls of luaW_pulse, bytes */
#define LUAW_PIECE	((size_t)1 << 22)

/* charges `work'; may raise the error that ends the script */
#define luaW_charge(L,work) \
  { size_t w_ = (work); \
    if (w_ < cast(size_t, (L)->hookcount)) (L)->hookcount -= cast_int(w_); \
    else luaW_exhausted(L, w_); }

/* memcpy of what may be hundreds of megabytes; an error is raised by the next charge */
#define luaW_copy(L,to,from,n) \
  { if ((n) <= LUAW_PIECE) memcpy(to, from, n); else luaW_longcopy(L, to, from, n); }

/*
** Memory, for lua_setallowance. The size of the heap depends on earlier scripts: on their garbage,
** on the strings that exist already, on how far stacks have grown. So what is counted instead is
** every object that the script asks for, at these fixed sizes in bytes. Nothing is given back.
*/
#define LUAW_VALUE	16
#define LUAW_NODE	40	/* a key with its value; also an upvalue, a call frame, a compiled token */
#define LUAW_OBJECT	64	/* an empty table, or a function without upvalues */
#define LUAW_STRING	32
#define LUAW_THREAD	1280

/* counts `bytes'; may raise the error that ends the script */
#define luaW_allocate(L,bytes) \
  { if (G(L)->allowance != 0) luaW_count(L, bytes); }

/* counts how far the stack of `L' grows beyond its greatest size, if `slots' more are used */
#define luaW_deepen(L,slots) \
  { if (G(L)->allowance != 0) luaW_countstack(L, slots); }

LUAI_FUNC void luaW_count (lua_State *L, size_t bytes);
LUAI_FUNC void luaW_countstack (lua_State *L, int slots);
LUAI_FUNC void luaW_checkbuffer (lua_State *L, size_t bytes);
LUAI_FUNC void luaW_exhausted (lua_State *L, size_t work);
LUAI_FUNC const void *luaW_pulse (lua_State *L);
LUAI_FUNC void luaW_raise (lua_State *L, const void *error);
LUAI_FUNC void luaW_longcopy (lua_State *L, char *to, const char *from, size_t n);

#endif
