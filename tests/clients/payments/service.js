'use strict';
// A payment service for payments.py. It prints its port.

const { appendFileSync, existsSync, readFileSync } = require('node:fs');
const { join } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');

const express = require('express');

const { Redlock } = require('../../../redlock-client/node');

const ledger = process.env.LEDGER;
const redlock = new Redlock(process.env.LOCK_URLS.split(','), { cluster: true, retryCount: 300, fenced: true });

async function pay({ account, payment }, lock) {
  const file = join(ledger, account);
  const made = readFileSync(file, 'utf8').split('\n').slice(0, -1).map((line) => line.split(' ')[0]);
  if (made.includes(payment)) return 200;
  await sleep(5);
  while (made.length === 4 && !existsSync(join(ledger, '..', 'killed'))) await sleep(5);
  appendFileSync(file, `${payment} ${made.length + 1} ${lock.token}\n`);
  return 201;
}

const app = express();
app.post('/:style/:account/:payment', async ({ params }, response) => {
  response.sendStatus(await redlock.using([`account:${params.account}`], 600000, (_, lock) => pay(params, lock)));
});
const server = app.listen(0, '127.0.0.1', 1024, () => console.log(String(server.address().port)));
