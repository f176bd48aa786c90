// Tests a host's revocation list on a real disk, and its transfer between hosts.
import { afterAll, expect, mock, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { keysStatement } from "#agent/api/session/gossip.ts";
import { HOUR_MS, LINES_PER_MESSAGE_MAX, statementOf } from "#agent/api/session/revocations.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { PoolList } from "#agent/control/gossip/member-list.ts";
import { RevocationSync } from "#agent/control/gossip/revocation-sync.ts";
import { pullFrom, respondTo } from "#agent/control/gossip/revocation-transfer.ts";
import { DiskIdentityFiles } from "#agent/control/identity/identity-files.ts";
import { HostRevocations } from "#agent/control/state/host-revocations.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { createStatementKey, openStatementKey } from "#agent/pki/signed-statement.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { membershipIdOf } from "#registry/ca/membership-serial.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-revocations-"));
const allFiles: StateFiles[] = [];
afterAll(async () => {
  for (const files of allFiles) await files.pause();
  rmSync(root, { recursive: true });
});
const NOW_HOUR = Math.floor(Date.now() / HOUR_MS);
const [server, forger] = [
  openStatementKey(createStatementKey()),
  openStatementKey(createStatementKey()),
];
const issuer = await Issuer.open("mesh.test", { files: new CaFiles(root), nowMs: Date.now });

function lineFor(host: string, by = server): string {
  const id = membershipIdOf({ name: host });
  const text = statementOf({
    id,
    host,
    reason: "removed",
    generation: 0,
    atMs: 1,
    expiresHour: NOW_HOUR + 5,
  });
  return `${by.sign(text)} ${text}`;
}

async function newHost(name: string) {
  const common = {
    clock: { nowMs: Date.now, wallMs: Date.now },
    timers: new VirtualClock(),
    log: SILENT_LOG,
  };
  const files = new StateFiles(mkdtempSync(join(root, "host-")), common);
  allFiles.push(files);
  const revocations = new HostRevocations({ ...common, files, enforce: async () => undefined });
  const list = new PoolList({ ...common, onChange() {} });
  const { csrPem, keyPem } = await createCsr(hostIdentity("mesh.test", name));
  const issued = await issuer.issue(csrPem, { name, serviceAccounts: [] });
  const own = { keyPem, certificates: issued.ok ? issued.value.certificates : [] };
  const trust = { trustDomain: "mesh.test", roots: issuer.trustBundle };
  const control = () => ({ trust, identities: { own }, session: { status: { state: "waiting" } } });
  const receive = (lines: string[], hour = NOW_HOUR, signer = server.publicKey): void =>
    revocations.receive({ type: "revocations", signer, hour, lines, sequence: 1 }, () => undefined);
  const setKeys = (generation: number, by = server): void => {
    const [keys, version] = [
      [Buffer.alloc(32, generation).toString("base64")],
      { epoch: 1, generation },
    ];
    const proof = {
      ...version,
      signer: by.publicKey,
      signature: by.sign(keysStatement(keys, version)),
    };
    list.apply({ to: "a", put: [], remove: [], access: { tag: "a", keys, proof } });
  };
  /** The ids that a restarted agent enforces. */
  const afterRestart = async (): Promise<string[]> => {
    await files.flush();
    const enforced: string[] = [];
    const enforce = async (ids: readonly string[]) => void enforced.push(...ids);
    await new HostRevocations({
      ...common,
      files: new StateFiles(files.directory, common),
      enforce,
    }).load();
    return enforced;
  };
  receive([]);
  setKeys(1);
  return {
    ...common,
    name,
    own,
    files,
    revocations,
    list,
    control,
    receive,
    setKeys,
    afterRestart,
  };
}
type Host = Awaited<ReturnType<typeof newHost>>;

const pull = (client: Host, peer: Host, as = client.name) =>
  pullFrom((bytes) => respondTo(as, bytes, peer), client);
const generationAt = ({ list }: Host) => list.pool?.proof?.generation;

test("an entry survives a restart and one wrong clock, and leaves when both clocks pass its expiry", async () => {
  const host = await newHost("a");
  host.receive([lineFor("x")]);
  host.receive([], NOW_HOUR + 9);
  host.clock.wallMs = () => Date.now() + 9 * HOUR_MS;
  host.receive([]);
  expect(await host.afterRestart()).toEqual([membershipIdOf({ name: "x" })]);
  host.receive([], NOW_HOUR + 9);
  expect(await host.afterRestart()).toEqual([]);
});

test("a new signing key drops the entries of the stolen one", async () => {
  const host = await newHost("a");
  host.receive([lineFor("honest", forger)], NOW_HOUR, forger.publicKey);
  host.receive([lineFor("x")]);
  expect(host.revocations.merge([lineFor("honest", forger)])).toBe(false);
  expect(await host.afterRestart()).toEqual([membershipIdOf({ name: "x" })]);
});

test("a host pulls several pages and newer keys, and never returns to older keys", async () => {
  const [a, b, behind] = [await newHost("a"), await newHost("b"), await newHost("c")];
  b.receive(Array.from({ length: LINES_PER_MESSAGE_MAX + 1 }, (_, i) => lineFor(`x${i}`)));
  b.setKeys(7);
  await pull(a, b);
  await pull(a, behind);
  a.setKeys(6);
  expect([a.revocations.list.lines, generationAt(a)]).toEqual([b.revocations.list.lines, 7]);
});

test("a revoked host gets no keys under its own name, another name, or another host's certificate", async () => {
  const [stolen, peer, other] = [await newHost("stolen"), await newHost("b"), await newHost("c")];
  await expect(pull(stolen, peer, "c")).rejects.toThrow("rejected");
  peer.receive([lineFor("stolen")]);
  await expect(pull(stolen, peer)).rejects.toThrow("rejected");
  stolen.own.certificates = other.own.certificates;
  await expect(pull(stolen, peer, "c")).rejects.toThrow("rejected");
});

test("a hostile peer can plant neither keys nor revocations", async () => {
  const [host, hostile] = [await newHost("a"), await newHost("b")];
  hostile.setKeys(9, forger);
  await pull(host, hostile);
  hostile.receive([lineFor("honest", forger)]);
  await expect(pull(host, hostile)).rejects.toThrow("forged");
  expect([host.revocations.list.lines, generationAt(host)]).toEqual([[], 1]);
});

test("a stored certificate's mark revokes it without an entry", async () => {
  const host = await newHost("a");
  const disk = new DiskIdentityFiles(host);
  const dates = { issuedAtMs: 1, notBeforeMs: 1, notAfterMs: 2 };
  disk.write({ identity: hostIdentity("mesh.test", "a"), ...host.own, ...dates, isRevoked: true });
  await host.files.flush();
  expect((await disk.load()).map((one) => host.revocations.isRevoked(one))).toEqual([true]);
});

/** A member of the pool of a and b, with an open session. */
async function newMember(name: string) {
  const host = await newHost(name);
  host.list.apply({ from: "a", to: "b", put: ["a 10.0.0.1", "b 10.0.0.2"], remove: [] });
  const sent: Uint8Array[] = [];
  const pull = Promise.withResolvers<string>();
  const sync = new RevocationSync(
    name,
    { send: (_, bytes) => void sent.push(bytes), request: () => pull.resolve(name) },
    {
      ...host,
      clock: host.timers,
      random: new SeededRandom(1),
      control: () => ({ ...host.control(), session: { status: { state: "open" } } }),
    },
  );
  sync.start();
  return { ...host, sync, sent, pull: pull.promise };
}

test("queries under a member's name neither flood that member nor block its own queries", async () => {
  const [a, b] = [await newMember("a"), await newMember("b")];
  const query = a.sent[0] as Uint8Array;
  b.sent.length = 0;
  for (let i = 0; i < 2_000; i++) b.sync.receive(query, "10.0.0.66");
  expect(b.sent).toHaveLength(3);
  b.sync.receive(query, "10.0.0.1");
  expect(b.sent).toHaveLength(4);
});

test("a host with a silent session queries in the round after a peer's change", async () => {
  const [a, b] = [await newMember("a"), await newMember("b")];
  const sentBy = ({ sent, timers }: typeof a, ms: number): Uint8Array[] => {
    sent.length = 0;
    timers.pass(ms);
    return sent;
  };
  for (const member of [a, b]) {
    sentBy(member, 5_100);
    expect(sentBy(member, 1_000)).toEqual([]);
  }
  a.receive([lineFor("x")]);
  for (const query of sentBy(a, 1_000)) b.sync.receive(query, "10.0.0.1");
  expect(sentBy(b, 1_000)).toHaveLength(1);
});

test("of two hosts with different lists, the one with the shorter list pulls", async () => {
  const [a, b] = [await newMember("a"), await newMember("b")];
  a.receive([lineFor("x"), lineFor("y")]);
  b.receive([lineFor("z")]);
  const exchange = (from: typeof a, to: typeof a): void => {
    to.sync.receive(from.sent[0] as Uint8Array, "10.0.0.1");
    from.sync.receive(to.sent.at(-1) as Uint8Array, "10.0.0.2");
  };
  exchange(a, b);
  exchange(b, a);
  await b.pull;
  expect(await Promise.race([a.pull, b.pull])).toBe("b");
});

test("a list drops an entry in the hour of its expiry, and sends no hour that a peer already has", async () => {
  const host = await newHost("a");
  host.receive([lineFor("x")]);
  const { list } = host.revocations;
  list.expire(NOW_HOUR + 4);
  expect([list.after(0).length, list.after(0, list.summary).length]).toEqual([1, 0]);
  list.expire(NOW_HOUR + 5);
  expect([list.ids.size, list.lines, list.summary]).toEqual([0, [], []]);
});

test("a restart without the signer enforces the intact lines once, and names the corrupt file", async () => {
  const { files, clock } = await newHost("a");
  await files.store("revocations/signer", undefined);
  await files.store("revocations/7", `${lineFor("x")}\ndamaged\n`);
  await files.store("revocations/7.old", `${lineFor("y")}\n`);
  await files.flush();
  const enforce = mock(async (_: readonly string[]) => undefined);
  const log = { ...SILENT_LOG, error: mock() };
  const restarted = new HostRevocations({ files, clock, log, enforce });
  await restarted.load();
  restarted.merge([lineFor("x")]);
  expect(enforce.mock.calls).toEqual([[[membershipIdOf({ name: "x" })]]]);
  expect(log.error.mock.calls).toEqual([[expect.stringContaining("corrupt"), { file: "7" }]]);
});
