// The access log of both proxies, in Istio's format, to a standard output that is a file.
import { execFileSync } from "node:child_process";
import { ISTIO_TEXT_FORMAT } from "#agent/api/telemetry/access-format.ts";
import { until } from "#test/bench/hosts.ts";
import { typed } from "#test/differential/envoy-config.ts";
import { type Features, resource } from "./scenario.ts";

const LOGGER = typed("access_loggers.file.v3.FileAccessLog", {
  path: "/dev/stdout",
  log_format: { text_format_source: { inline_string: ISTIO_TEXT_FORMAT } },
});

const linesOf = (path: string): number =>
  Number.parseInt(execFileSync("wc", ["-l", path]).toString(), 10);

export const accessLog = (): Features => ({
  resources: () => [
    resource("telemetry.istio.io/v1", "Telemetry", "logs", {
      accessLogging: [{ providers: [{ name: "envoy" }] }],
    }),
  ],
  outbound: { connectionManager: { access_log: [LOGGER] } },
  inbound: { connectionManager: { access_log: [LOGGER] } },
  async verify({ name, pids }, _, sent) {
    for (const pid of pids) {
      const output = `/proc/${pid}/fd/1`;
      await until(`${sent} log lines of ${name}`, () => linesOf(output) >= sent);
    }
  },
});
