// `npm run simulate`. See docs/development/simulation.md.
import { parseArgs } from "node:util";
import { loadPrograms, PRODUCT } from "./bundle.ts";
import { runScenario } from "./run.ts";
import { formatScenario, type Scenario, scenarioOf, shrink } from "./scenario.ts";

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    count: { type: "string", default: "1" },
    trace: { type: "boolean" },
    "no-shrink": { type: "boolean" },
  },
});

async function* scenarios(): AsyncGenerator<Scenario> {
  const fresh = `${Math.floor(Math.random() * 1e9)}`;
  for (const name of positionals.length > 0 ? positionals : [fresh])
    if (/^\d+$/.test(name))
      for (let i = 0; i < Number(values.count); i++) yield scenarioOf(Number(name) + i);
    else yield await Bun.file(name).json();
}

if (!/^[1-9]\d*$/.test(values.count)) throw new Error("--count needs a whole number from 1 on");
await loadPrograms("product", PRODUCT);
let failures = 0;
for await (const scenario of scenarios()) {
  if (values.trace) console.log(formatScenario(scenario));
  const before = process.cpuUsage();
  const { violation, digest, simulatedMs, calls, failedCalls } = await runScenario(
    scenario,
    values.trace ? console.log : undefined,
  );
  const { user, system } = process.cpuUsage(before);
  const times = `${Math.round(simulatedMs / 1_000)} s in ${((user + system) / 1e6).toFixed(1)} s of CPU`;
  console.log(
    `${violation ? "FAIL" : "ok"} seed ${scenario.seed}: ${scenario.hosts} hosts, ${calls - failedCalls} of ${calls} calls, ${times}, trace ${digest}`,
  );
  if (violation === undefined) continue;
  failures++;
  console.log(`  ${violation.invariant}: ${violation.message}`);
  if (values.trace || values["no-shrink"]) continue;
  const smallest = await shrink(
    scenario,
    async (one) => (await runScenario(one)).violation?.invariant === violation.invariant,
  );
  const file = `dist/simulation/${scenario.seed}.json`;
  await Bun.write(file, formatScenario(smallest));
  console.log(`${formatScenario(smallest)}  replay it: npm run simulate -- --trace ${file}`);
}
process.exit(failures === 0 ? 0 : 1);
