// Tests the controller's timing and failures with a virtual clock. revocation.test.ts uses real servers.

import { expect, spyOn, test } from "bun:test";
import { type KeysVersion, keysStatement } from "#agent/api/session/gossip.ts";
import { HOUR_MS, type Revocation } from "#agent/api/session/revocations.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { isStatementSigned } from "#agent/pki/signed-statement.ts";
import { ROUTINE_PAUSE_MS, STEP_MS } from "#registry/keys/gossip-keys.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { MeshState } from "#registry/store/store.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { REVOCATION_KEY_SECRET, RevocationController } from "./revocation-controller.ts";
import { RevocationFeeds } from "./revocation-feeds.ts";

type Secrets = MeshState["secrets"];

class Server {
  state = { epoch: 1, version: 5, hosts: [], secrets: [] } as unknown as MeshState;
  nowMs = 48 * HOUR_MS;
  pushes = 0;
  isStoreDown = false;
  /** The number of keys in each step of the gossip key's rotation. */
  readonly keyCounts: number[] = [];
  readonly warnings: string[] = [];
  readonly batchSizes: number[] = [];
  readonly timers = new VirtualClock();
  readonly feeds = new RevocationFeeds(() => this.pushes++);
  readonly controller = new RevocationController(this.state, {
    mesh: {
      change: async (_: unknown, compute: (state: MeshState) => { putRevocations: unknown[] }) =>
        this.isStoreDown
          ? err({ code: "unavailable", problems: [] })
          : ok(this.batchSizes.push(compute(this.state).putRevocations.length)),
      changeAccess: async (
        compute: (state: MeshState) => Result<{ putSecrets: Secrets }, string>,
      ) => {
        const change = compute(this.state);
        if (change.ok)
          this.publish({ secrets: [...change.value.putSecrets, ...this.state.secrets] });
      },
    },
    hub: {
      revocations: this.feeds,
      gossip: {
        setKeys: (keys: string[], proof: KeysVersion & { signer: string; signature: string }) => {
          expect(isStatementSigned(proof.signer, keysStatement(keys, proof), proof.signature)).toBe(
            true,
          );
          this.keyCounts.push(keys.length);
        },
      },
      activeSessions: [{ host: "a", revocations: { hasConfirmed: () => true } }, { host: "b" }],
    },
    cipher: new SecretCipher(new Uint8Array(32)),
    gossipSecret: new Uint8Array(32),
    clock: { nowMs: () => this.nowMs, wallMs: () => this.nowMs },
    timers: this.timers,
    log: {
      ...SILENT_LOG,
      warn: (...parts: unknown[]) => this.warnings.push(JSON.stringify(parts)),
    },
  } as unknown as ConstructorParameters<typeof RevocationController>[1]);

  publish(change: Partial<MeshState>): void {
    this.state = { ...this.state, ...change };
    this.controller.update(this.state);
  }

  entry(reason: Revocation["reason"]): Revocation {
    return {
      id: "a".repeat(20),
      host: "x",
      reason,
      generation: 0,
      atMs: this.nowMs,
      expiresHour: 50,
    };
  }

  async pass(ms: number): Promise<this> {
    this.nowMs += ms;
    await this.controller.reconcile();
    return this;
  }
}

async function serverWith(reason: Revocation["reason"]): Promise<Server> {
  const server = await new Server().pass(0);
  server.publish({ revocations: [server.entry(reason)] });
  return server;
}

test("a host counts as confirmed only at a server that has its key and that version", async () => {
  const server = new Server();
  const at = (version: number) => server.controller.confirmationsAt({ epoch: 1, version });
  expect(at(5).confirmed).toEqual([]);
  await server.pass(0);
  expect(at(5)).toEqual({ confirmed: ["a"], lagging: ["b"] });
  expect(at(6).confirmed).toEqual([]);
});

test("a removal rotates the gossip key at once, with a pause between the steps", async () => {
  const server = await (await serverWith("removed")).pass(0);
  expect((await server.pass(STEP_MS - 1)).keyCounts).toEqual([1, 2]);
  server.publish({ version: 6 });
  await server.pass(1);
  expect((await server.pass(STEP_MS)).keyCounts).toEqual([1, 2, 2, 1]);
});

test.each([
  ["left", ROUTINE_PAUSE_MS],
  ["withdrawn", 24 * HOUR_MS],
] as const)(
  "after an entry with the reason %s, the gossip key stays for %d ms",
  async (reason, ms) => {
    const server = await serverWith(reason);
    expect((await server.pass(ms - 1)).keyCounts).toEqual([1]);
    expect((await server.pass(1)).keyCounts).toEqual([1, 2]);
  },
);

test("the grant of a step that was rolled back is revoked after 30 s, with one push", async () => {
  const server = await serverWith("undone");
  await server.pass(29_999);
  expect([server.feeds.list.ids.size, server.pushes]).toEqual([0, 1]);
  await server.pass(1);
  expect([server.feeds.list.ids.size, server.pushes]).toEqual([1, 2]);
});

test("an entry that a wrong clock expired returns when the clock is corrected", async () => {
  const server = await serverWith("withdrawn");
  expect((await server.pass(2 * HOUR_MS)).feeds.list.ids.size).toBe(0);
  expect((await server.pass(-1)).feeds.list.ids.size).toBe(1);
});

test("a new signing key signs the stored entries again", async () => {
  const server = await serverWith("withdrawn");
  const { signer } = server.feeds.list;
  server.publish({
    secrets: server.state.secrets.filter(({ name }) => name !== REVOCATION_KEY_SECRET),
  });
  const { list } = (await server.pass(0)).feeds;
  expect(list.signer).not.toBe(signer);
  expect(list.lines.map((line) => list.isSigned(line))).toEqual([true]);
});

test("a signing key is not replaced if another server wrote it first, or if it cannot be decrypted", async () => {
  const server = new Server();
  const secret = { name: REVOCATION_KEY_SECRET, sealed: "foreign" };
  server.state = { ...server.state, secrets: [secret] };
  await server.pass(0);
  await server.pass(0);
  expect(server.state.secrets.filter(({ name }) => name === secret.name)).toEqual([secret]);
  expect(server.warnings).toEqual([expect.stringContaining("cannot be decrypted")]);
});

test("returned entries wait for the store with one warning, and are stored in bounded batches", async () => {
  const server = await new Server().pass(0);
  server.feeds.returned.push(...Array.from({ length: 501 }, () => server.entry("left")));
  server.isStoreDown = true;
  await server.pass(0);
  expect((await server.pass(0)).warnings).toEqual([expect.stringContaining("unavailable")]);
  server.isStoreDown = false;
  expect((await server.pass(0)).batchSizes).toEqual([500, 1]);
});

test("a further entry causes only its own signature", async () => {
  const server = await serverWith("withdrawn");
  using added = spyOn(server.feeds.list, "add");
  const first = server.entry("withdrawn");
  server.publish({ revocations: [first, { ...first, atMs: 1 }] });
  expect(added).toHaveBeenCalledTimes(1);
});

test("a controller that stops during its start sets no timer", async () => {
  const { controller, timers } = new Server();
  using after = spyOn(timers, "after");
  await Promise.all([controller.start(), controller.stop()]);
  expect(after).not.toHaveBeenCalled();
});
