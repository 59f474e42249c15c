'use strict';
// Builds redlock-client.node. npm runs this before it packs the package or installs it from git.
// REDLOCK_PROFILE=dev builds faster, without optimisation.

const { spawnSync } = require('node:child_process');
const { copyFileSync, rmSync } = require('node:fs');
const { join } = require('node:path');

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  console.error(`redlock-client: ${message}`);
  process.exit(1);
}

const profile = process.env.REDLOCK_PROFILE || 'release';
const cargo = spawnSync(
  'cargo',
  ['build', '--locked', '--profile', profile, '--message-format', 'json-render-diagnostics'],
  { cwd: __dirname, encoding: 'utf8', maxBuffer: Infinity, stdio: ['ignore', 'pipe', 'inherit'] },
);
if (cargo.error) fail(`it is built from source, and needs Rust (https://rustup.rs): ${cargo.error.message}`);
if (cargo.status !== 0) fail('cargo could not build it');

// Cargo's settings decide where the library is.
const library = cargo.stdout.trim().split('\n')
  .map((line) => JSON.parse(line))
  .filter((message) => message.target?.name === 'redlock_client_node')
  .flatMap((message) => message.filenames ?? [])
  .find((file) => /\.(so|dylib|dll)$/.test(file)) ?? fail('cargo has built no library');
const addon = join(__dirname, 'redlock-client.node');
// Writing into a library that a process has loaded would crash that process.
rmSync(addon, { force: true });
copyFileSync(library, addon);
