'use strict';
// Where bulk imports go. Each pushes consecutive numbers onto the list of its route.

const { ROUTES } = require('./reports');

const IMPORTED = 'imported';
// Replaces each run of consecutive numbers by FIRST-LAST in the first list, so that a long run needs little memory.
const FOLD = `#!lua flags=allow-oom
  for nth = 2, #KEYS do
    local numbers, first = redis.call('LRANGE', KEYS[nth], 0, -1), 1
    for at = 1, #numbers do
      if tonumber(numbers[at + 1]) ~= numbers[at] + 1 then
        redis.call('RPUSH', KEYS[1], numbers[first] .. '-' .. numbers[at])
        first = at + 1
      end
    end
    redis.call('DEL', KEYS[nth])
  end`;

/** @type {(route: import('./reports').Route) => string} */
const listOf = (route) => `imports-${route}`;
/** @type {(redis: import('ioredis').Redis) => Promise<unknown>} */
const fold = (redis) => redis.eval(FOLD, 1 + ROUTES.length, IMPORTED, ...ROUTES.map(listOf));

module.exports = { IMPORTED, fold, listOf };
