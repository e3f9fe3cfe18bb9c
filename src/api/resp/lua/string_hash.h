/*
 * Makes Lua 5.1 hash every byte of a string, as Redis does. Stock Lua samples at most 32 bytes, so strings that differ
 * only between the samples share one hash chain, and creating n of them takes n * n steps.
 *
 * build.rs names this file as LUA_USER_H, which lua.h includes. In lstring.c, it replaces the function luaS_newlstr.
 */
#ifdef lstring_c

/* Lua's internal headers need these types, which lua.h declares only after it has included this file. */
typedef LUA_NUMBER lua_Number;
typedef struct lua_Debug lua_Debug;
typedef void (*lua_Hook)(lua_State *L, lua_Debug *ar);

#include "lstring.h"

static TString *newlstr(lua_State *L, const char *text, size_t length, unsigned int hash);

/* Returns the interned string with these bytes, and creates it if there is none. */
TString *luaS_newlstr(lua_State *L, const char *text, size_t length) {
    unsigned int hash = (unsigned int)length;
    for (size_t at = length; at > 0; at--) {
        hash ^= (hash << 5) + (hash >> 2) + (unsigned char)text[at - 1];
    }
    const stringtable *interned = &G(L)->strt;
    for (GCObject *entry = interned->hash[lmod(hash, interned->size)]; entry != NULL; entry = entry->gch.next) {
        TString *found = rawgco2ts(entry);
        if (found->tsv.hash == hash && found->tsv.len == length && memcmp(text, getstr(found), length) == 0) {
            /* The garbage collector must not free a string that is in use again. */
            if (isdead(G(L), entry)) changewhite(entry);
            return found;
        }
    }
    return newlstr(L, text, length, hash);
}

/* The stock function, which follows in lstring.c, gets a name that nothing calls. */
#define luaS_newlstr luaS_newlstr_sampled

#endif
