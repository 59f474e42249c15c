// The compiler checks that `index.d.ts` fits how the package is used. This is never run.

import Default, {
  ExecutionError, LockLostError, Redlock, ResourceLockedError, type Holder, type Lock,
} from '..';

export async function use(): Promise<number> {
  const redlock = new Redlock(['redis://a', 'redis://b'], { nodeTimeout: 100, retryCount: -1 });
  const lock: Lock = await redlock.acquire(['a', 'b'], 1000, { shared: true });
  const token: number | null = lock.token;
  await lock.ending(100);
  await (await lock.extend(500)).release();
  const holder: Holder | null = await redlock.holder('a');
  const result: string = await redlock.using(['a'], 1000, async (signal, held) => {
    if (signal.aborted) throw signal.error;
    return held.value;
  });
  await redlock.using(['a'], 1000, { limit: 3, signal: AbortSignal.timeout(10) }, async () => {});
  const ship = redlock.synchronized((id: number) => `orders:${id}`, 1000, { reentrant: true })(
    (id: number, note: string) => note.repeat(id),
  );
  const count = redlock.synchronized('count', 1000)(async (step: number) => step + 1);
  const shipped: string = await ship(await count(1), 'note');
  await redlock.breakLock(shipped);
  const other = new Default(['redis://a'], {
    retryJitter: 9, driftFactor: 0.01, automaticExtensionThreshold: 9,
  });
  other.on('error', (problem: unknown) => { console.error(problem); });
  const extended: Lock = await other.extend(await other.acquire(['a'], 1000), 1000);
  await extended[Symbol.asyncDispose]();
  await other.release(extended);
  await other.quit();
  const tested = new Redlock([], { inMemory: true, onEvent: ({ kind, wait }) => console.log(kind, wait) });
  tested.simulator.advance(tested.stats().tooSlow);
  new Redlock(['redis://a'], { credentials: async () => ({ password: 'current' }) });
  // @ts-expect-error A duration is a number.
  await redlock.acquire(['a'], '1000');
  const error: unknown = new LockLostError();
  const kinds = [ResourceLockedError, ExecutionError].filter((kind) => error instanceof kind);
  return result.length + (token ?? 0) + kinds.length + (holder?.token ?? 0);
}
