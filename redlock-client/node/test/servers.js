'use strict';
// Servers for the tests. Without `HOLDFAST_SERVER_BIN` they are skipped.

const { spawn } = require('node:child_process');
const { mkdtempSync, rmSync } = require('node:fs');
const net = require('node:net');
const { tmpdir } = require('node:os');
const { join } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');

const binary = process.env.HOLDFAST_SERVER_BIN;
const options = { skip: binary ? false : 'HOLDFAST_SERVER_BIN is not set' };
const started = [];

function freePort() {
  return new Promise((resolve) => {
    const server = net.createServer().listen(0, '127.0.0.1', () => {
      const { port } = server.address();
      server.close(() => resolve(port));
    });
  });
}

function answers(port) {
  return new Promise((resolve) => {
    const socket = net.connect(port, '127.0.0.1');
    socket.on('connect', () => { socket.destroy(); resolve(true); });
    socket.on('error', () => resolve(false));
  });
}

/** Runs a server in a directory of its own, and waits until it listens on `port`. */
async function start(program, args, port) {
  const cwd = mkdtempSync(join(tmpdir(), 'redlock-node-'));
  started.push({ cwd, child: spawn(program, args, { cwd, stdio: 'ignore' }) });
  for (let tries = 0; tries < 400 && !(await answers(port)); tries += 1) await sleep(50);
}

/** Runs Holdfast. Returns its port. */
async function startServer(...args) {
  const port = await freePort();
  await start(binary, ['--port', port, '--save', '', ...args], port);
  return port;
}

function stopServers() {
  for (const { cwd, child } of started) {
    child.kill('SIGKILL');
    rmSync(cwd, { recursive: true, force: true, maxRetries: 5 });
  }
}

module.exports = { binary, options, freePort, start, startServer, stopServers };
