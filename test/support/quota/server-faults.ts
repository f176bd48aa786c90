// `bun server-faults.ts MESHCTL` disturbs three agents and three servers that share a rate limit. It
// prints the outcome of each fault as JSON. It is a program, because it enters its own namespaces.
import { cutFromConsul, enterNamespaces } from "#test/bench/control/network.ts";
import { RealMesh } from "./real-mesh.ts";

const AGENTS = 3;

enterNamespaces();
const mesh = await RealMesh.start(process.argv[2] ?? "", AGENTS);

async function restartLeader(): Promise<void> {
  const leader = await mesh.leader();
  await leader.stop("SIGKILL");
  await leader.start();
}

await mesh.limit({ requests: 20, per: "30d" });
let admitted = 0;
for (let i = 0; i < 30; i++) {
  if (i === AGENTS) await restartLeader();
  admitted += Number((await mesh.status(i)) === 200);
}
await mesh.expectUsed(20);
const outcomes = [
  {
    fault: "leader killed, 20 in 30 days",
    hasAdmitted: admitted > 0,
    excess: Math.max(0, admitted - 20),
  },
];
const faults = {
  "agent upgraded": async () => mesh.hosts[0]?.upgrade(),
  "leader killed": restartLeader,
  "leader cut off": async () => cutFromConsul((await mesh.leader()).machine),
};
for (const [fault, disturb] of Object.entries(faults)) {
  const { ofIdeal, excess } = await mesh.run(100, 9, disturb);
  outcomes.push({ fault, hasAdmitted: ofIdeal > 0, excess });
}
console.log(JSON.stringify(outcomes));
process.exit(0);
