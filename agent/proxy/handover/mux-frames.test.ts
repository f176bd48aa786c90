// Seeded simulation of a peer agent that sends well-formed frames in random order, in either role,
// to an agent with real relays. `IRONMESH_SEEDS=5000` runs more seeds, starting at
// `IRONMESH_FIRST_SEED`.
import { expect, test } from "bun:test";
import { MESH_ALPN_STREAMS } from "#agent/api/session/mesh-wire.ts";
import type { Random } from "#agent/base/clock.ts";
import type { MeshTarget } from "#agent/base/net/net.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { SERVER_ID, SERVER_NAME, VIP, workload } from "#test/support/mesh/mesh-fixture.ts";
import { MovingMesh, SWITCHED, UPGRADE } from "#test/support/mesh/moving-mesh.ts";
import { pick, RandomMuxPeer } from "#test/support/network/random-mux-peer.ts";

const SEEDS = Number(process.env["IRONMESH_SEEDS"] ?? sampleSize(30));
const FIRST = Number(process.env["IRONMESH_FIRST_SEED"] ?? 1);
const STEPS = 400;

/** One random action of a program behind the agent. */
function act(program: TextEnd | undefined, ended: Set<TextEnd>, random: Random): void {
  if (program === undefined) return;
  const choice = random.unit();
  if (choice < 0.2) program.stream?.pause();
  else if (choice < 0.35) program.stream?.resume();
  else if (choice < 0.45) {
    ended.add(program);
    program.end();
  } else if (choice < 0.5) program.stream?.reset();
  else if (!ended.has(program)) program.send(new Uint8Array(choice < 0.95 ? 20 : 300_000));
}

/** The random peer dials the called agent. Returns a function that opens one more stream. */
function asDialler(mesh: MovingMesh, peer: RandomMuxPeer, programs: TextEnd[], isHttp: boolean) {
  const target: MeshTarget = {
    is: "mesh",
    address: "10.0.0.2",
    port: 15008,
    as: workload("client").identity,
    serverName: SERVER_NAME,
    alpn: MESH_ALPN_STREAMS,
    peers: [SERVER_ID],
  };
  mesh.fabric.host("10.0.0.2").listen(8080, (stream) => {
    const app = new TextEnd().attach(stream);
    if (isHttp) app.send(SWITCHED);
    app.keepsText = false;
    programs.push(app);
  });
  return (): void => {
    if (!peer.isConnected) peer.add(mesh.fabric.host("10.0.0.9").dial(target, new TextEnd()));
    peer.open(isHttp ? "http" : "tcp", isHttp ? UPGRADE : "x");
  };
}

/** The same, with the random peer in the place of the called agent. */
function asAcceptor(mesh: MovingMesh, peer: RandomMuxPeer, programs: TextEnd[], isHttp: boolean) {
  mesh.fabric
    .host("10.0.0.2")
    .listenMesh(15008, { identityOf: () => SERVER_ID, accept: (stream) => peer.add(stream) });
  return (): void => {
    const client = mesh.caller.connect({ address: VIP, port: 80 });
    if (isHttp) client.send(UPGRADE);
    client.keepsText = false;
    programs.push(client);
  };
}

/** Returns how many programs had noticed neither an end nor an error by then. */
function closePrograms(mesh: MovingMesh, programs: readonly TextEnd[], isHttp: boolean): number {
  // A program that is blocked in a write does not read, so only an error can end its connection.
  for (const { stream, unsentBytes } of programs) if (unsentBytes === 0 || isHttp) stream?.resume();
  if (isHttp) for (const program of programs) program.end(); // a 503 leaves its connection open
  mesh.pass(150_000);
  const hanging = programs.filter(({ stream, hasEnded }) => stream?.isOpen && !hasEnded).length;
  for (const { stream } of programs) stream?.reset();
  mesh.pass(100);
  return hanging;
}

function run(seed: number, role: "dialler" | "acceptor") {
  const isHttp = seed % 3 === 0;
  const mesh = new MovingMesh({ seed, threads: 1, protocol: isHttp ? "http" : "tcp" });
  const { random } = mesh.fabric;
  const [host, kind, start] =
    role === "dialler"
      ? ([mesh.called, "mesh", asDialler] as const)
      : ([mesh.caller, "stranger", asAcceptor] as const);
  const neighbour = mesh.connect(kind);
  const peer = new RandomMuxPeer(role, SWITCHED, random);
  const programs: TextEnd[] = [];
  const ended = new Set<TextEnd>();
  const open = start(mesh, peer, programs, isHttp);
  for (let step = 0; step < STEPS; step++) {
    const choice = random.unit();
    if (choice < 0.12) open();
    else if (choice < 0.125) host.upgrade();
    else if (choice < 0.4) act(pick(random, programs.slice(-4)), ended, random);
    else peer.act();
    if (random.unit() < 0.6) mesh.pass(random.unit() * 8);
    if (random.unit() < 0.02) mesh.pass(random.unit() * 3_000);
  }
  neighbour.client.send("alive");
  for (const end of [neighbour.client, neighbour.app]) end.end();
  mesh.pass(3_000);
  mesh.fabric.host("10.0.0.2").unlisten(15008);
  peer.disconnect();
  mesh.pass(100);
  const hanging = closePrograms(mesh, programs, isHttp);
  return { hanging, leftovers: mesh.leftovers, text: neighbour.app.text, resumed: host.resumed };
}

test.each(["dialler", "acceptor"] as const)(
  "random frames from the %s cause no bug, hang or leak, and harm no other peer's connection",
  (role) => {
    let total = 0;
    for (let seed = FIRST; seed < FIRST + SEEDS; seed++) {
      const { resumed, ...outcome } = run(seed, role);
      expect({ seed, ...outcome }).toEqual({ seed, hanging: 0, leftovers: 0, text: "alive" });
      total += resumed;
    }
    expect(total).toBeGreaterThan(4 * SEEDS);
  },
);
