// A probed app that sends traces to a collector with the standard OpenTelemetry setup. It starts a
// trace if the client has none, and otherwise follows the client's sampling decision. Its packages
// are fetched once and cached next to the machine images.
import { readFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { cached } from "#test/vm/support/cached.ts";
import type { Program } from "./probe.ts";

const beside = (name: string): string => new URL(name, import.meta.url).pathname;
const FETCH_MAX_MS = 300_000;

/**
 * Fetches packages that work with any Python from 3.11 on, regardless of this host's version.
 * Returns their directory.
 */
export function openTelemetryPackages(): Promise<string> {
  const list = beside("traced-packages.txt");
  const any = ["--platform=any", "--implementation=py", "--python-version=3.11"];
  const checked = ["--only-binary=:all:", "--no-deps", "--require-hashes"];
  const install = ["pip", "install", "--quiet", "--no-compile", ...any, ...checked];
  return cached("opentelemetry", readFileSync(list, "utf8"), async (draft) => {
    const command = [...install, `--requirement=${list}`, `--target=${draft}`];
    await runOrThrow(command, { timeoutMs: FETCH_MAX_MS });
  });
}

const IN_A_TRACE = `curl -s -m 5 -o /dev/null http://$AT:7210/$trace -H "traceparent: 00-$trace-00f067aa0ba902b7`;

export const TRACED: Program = {
  name: "traced",
  packages: ["python3"],
  files: async () => ({
    "/opt/traced/packages": await openTelemetryPackages(),
    "/opt/traced/app.py": beside("traced.py"),
  }),
  services: ["traced"],
  setUp: `
    useradd -r traced
    printf '[Service]\\nUser=traced\\nEnvironment=PYTHONPATH=/opt/traced/packages\\nExecStart=/usr/bin/python3 /opt/traced/app.py\\n' > /etc/systemd/system/traced.service
    systemctl daemon-reload`,
  user: "traced",
  ports: [{ port: 7210, protocol: "HTTP" }],
  probes: [
    {
      what: "whether each of 20 requests without a trace produces a span",
      script: `key=$RANDOM-$RANDOM
        codes=$(for i in $(seq 20); do curl -sS -m 5 -o /dev/null -w '%{http_code}\\n' http://$AT:7210/$key 2>&1; done | sort | uniq -c)
        for i in $(seq 15); do sleep 0.2; spans=$(curl -s -m 5 http://$AT:4318/$key | grep -c .); [ $spans = 20 ] && break; done
        [ $spans = 20 ] && echo each || echo $spans spans for $codes`,
    },
    {
      what: "the parent spans of two requests in a client's trace, one sampled and one not",
      script: `trace=$(tr -d - < /proc/sys/kernel/random/uuid); ${IN_A_TRACE}-00"; ${IN_A_TRACE}-01"; sleep 0.2
        curl -s -m 5 http://$AT:4318/$trace | sed "s/$trace/its trace,/"`,
    },
  ],
};
