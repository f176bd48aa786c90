// `npm run bench:revocation` measures how soon a revocation takes effect, or what a long list costs.
// It needs root.
import { parseArgs } from "node:util";
import { buildNow } from "#test/bench/control/executables.ts";
import { enterNamespaces, ownResolver } from "#test/bench/control/network.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { measureCpu } from "./cpu-case.ts";
import { measureDelay } from "./delay-case.ts";

const USAGE = `npm run bench:revocation -- [OPTION]...
  --agents N       real agents, at least 4; default 30
  --entries N      earlier revocations; default 0
  --cpu            instead, compare the CPU time with 10,000 entries and with none
  --meshctl FILE   default: build dist/meshctl`;

const { values } = parseArgs({
  options: {
    agents: { type: "string", default: "30" },
    entries: { type: "string", default: "0" },
    cpu: { type: "boolean" },
    meshctl: { type: "string" },
    help: { type: "boolean" },
  },
});
const [agents, entries] = [Number(values.agents), Number(values.entries)];
if (values.help || !(agents >= 4 && entries >= 0)) {
  console.log(USAGE);
  process.exit(values.help ? 0 : 2);
}
enterNamespaces();
const place = new PublicDir("ironmesh-bench-revocation");
process.on("exit", () => place.remove());
ownResolver(place.directory);
const programs = {
  meshctl: place.copy(values.meshctl ?? (await buildNow()), "meshctl"),
  runtime: place.runtime,
  app: await place.program(new URL("app.ts", import.meta.url).pathname),
  directory: place.directory,
};
await (values.cpu ? measureCpu(programs) : measureDelay(programs, agents, entries));
process.exit(0);
