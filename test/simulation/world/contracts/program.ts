// Runs the scripts in DIRECTORY/input.json, and writes what it saw to output.json.
// The same program runs as a real process and as a simulated one.
import { readFileSync, writeFileSync } from "node:fs";
import { files, signatures, timers } from "./runtime.ts";
import type { Contract, Input, Output } from "./script.ts";
import { backpressure, bind, loss, tcp, udp, unix } from "./sockets.ts";
import { bunTls, contexts, http, nodeNet, nodeTls } from "./streams.ts";

const contracts: Record<string, Contract> = {
  tcp,
  loss,
  contexts,
  backpressure,
  udp,
  unix,
  bind,
  files,
  signatures,
  timers,
  bunTls,
  nodeNet,
  nodeTls,
  http,
};
const directory = process.argv[2] as string;
const { scripts, keys }: Input = JSON.parse(readFileSync(`${directory}/input.json`, "utf8"));
const output: Output = {};
let count = 0;
for (const [name, list] of Object.entries(scripts)) {
  output[name] = [];
  for (const script of list) {
    const lines: string[] = [];
    await contracts[name]?.({
      steps: script.split(", ").map((step) => step.split(" ")),
      path: `${directory}/${count++}`,
      keys,
      see: (...values) => void lines.push(JSON.stringify(values).replaceAll('"', "")),
    });
    output[name].push([script, ...lines]);
  }
}
writeFileSync(`${directory}/output.json`, JSON.stringify(output));
process.exit(0);
