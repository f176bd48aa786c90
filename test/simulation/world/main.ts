// `npm run simulate`. See docs/development/simulation.md.
import { parseArgs } from "node:util";
import { loadPrograms, PRODUCT } from "./bundle.ts";
import { runScenario } from "./run.ts";
import { formatScenario, type Scenario, scenarioOf, shrink, trialsOf } from "./scenario.ts";

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    count: { type: "string", default: "1" },
    trace: { type: "boolean" },
    "no-shrink": { type: "boolean" },
    bail: { type: "boolean" },
    trials: { type: "string" },
  },
});

async function* scenarios(): AsyncGenerator<Scenario> {
  if (values.trials !== undefined)
    return yield trialsOf(new RegExp(values.trials), Number(positionals[0] ?? 1));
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
  const lines: string[] = [];
  const before = process.cpuUsage();
  const { violation, digest, simulatedMs, calls, failedCalls, excused } = await runScenario(
    scenario,
    values.trace ? console.log : (line) => lines.push(line),
  );
  const { user, system } = process.cpuUsage(before);
  const times = `${Math.round(simulatedMs / 1_000)} s in ${((user + system) / 1e6).toFixed(1)} s of CPU`;
  const excuses = Object.entries(excused).map(([name, count]) => `${name} ${count}`);
  console.log(
    `${violation ? "FAIL" : "ok"} seed ${scenario.seed}: ${scenario.hosts} hosts, ${calls - failedCalls} of ${calls} calls, ${scenario.trials?.length ?? 0} trials, ${times}, trace ${digest}`,
  );
  if (excuses.length > 0) console.log(`  excused: ${excuses.join(", ")}`);
  if (violation === undefined) continue;
  failures++;
  console.log(`  ${violation.invariant}: ${violation.message}`);
  if (!values.trace) {
    const log = `dist/simulation/${scenario.seed}.log`;
    await Bun.write(log, `${formatScenario(scenario)}${lines.join("\n")}\n`);
    console.log(`  its trace: ${log}`);
  }
  if (values.bail) break;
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
