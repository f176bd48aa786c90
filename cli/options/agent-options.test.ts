import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { agentOptionHelp, parseAgentOptions } from "./agent-options.ts";

const DEMO = "--redirect none --workers 1 --insecure-demo-address 127.77.1.10";
const parse = (args: string) => parseAgentOptions(args.split(" ")).demo;

test("an agent without the redirect is not a demo host, and the help does not offer the mode", () => {
  expect(parse("--redirect none --workers 1")).toBeUndefined();
  expect(agentOptionHelp().join()).not.toContain("demo");
});

test("a demo host has inbound ports, workloads' ports and ports with the host's identity", () => {
  const ports = ["1=inbound:80", "2=shop>db:5432", "3=>db:5432"];
  expect(parse(`${DEMO} ${ports.map((one) => `--insecure-demo-port=${one}`).join(" ")}`)).toEqual({
    address: "127.77.1.10",
    ports: [
      { is: "inbound", port: 1, targetPort: 80 },
      { is: "outbound", port: 2, workload: "shop", service: "db", targetPort: 5432 },
      { is: "outbound", port: 3, workload: undefined, service: "db", targetPort: 5432 },
    ],
  });
});

test.each([
  `${DEMO} --redirect auto`,
  `${DEMO} --workers 2`,
  "--workers 1 --insecure-demo-address 127.77.1.10",
  "--redirect none --workers 1 --insecure-demo-port 1=inbound:80",
  ...["10.77.1.10", "0.0.0.0", "127.0.0.1", "127.77.1.256", "127.77.1.1.example.com"].map(
    (address) => `${DEMO} --insecure-demo-address ${address}`,
  ),
  ...["0=inbound:80", "1=inbound:65536", "1=db:80", "1"].map(
    (one) => `${DEMO} --insecure-demo-port ${one}`,
  ),
])("rejects %s", (args) => {
  expect(() => parse(args)).toThrow("--insecure-demo-");
});

test("a configuration file, which every installed agent has, excludes the mode", () => {
  const directory = mkdtempSync(join(tmpdir(), "im-demo-host-"));
  const file = join(directory, "agent.conf");
  writeFileSync(file, "log-level info\n");
  expect(() => parse(`${DEMO} --config ${file}`)).toThrow("no --config");
  rmSync(directory, { recursive: true });
});
