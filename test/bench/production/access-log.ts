// The access log of both proxies, in Istio's format, to a standard output that is a file.
import { execFileSync } from "node:child_process";
import { truncateSync } from "node:fs";
import { ISTIO_TEXT_FORMAT } from "#agent/api/telemetry/access-format.ts";
import { until } from "#test/bench/hosts.ts";
import { typed } from "#test/differential/envoy-config.ts";
import { type Features, resource } from "./scenario.ts";

interface LogOptions {
  /** Envoy's `log_format`. */
  readonly envoyFormat?: object;
  /** A CEL filter, which must select every request. */
  readonly expression?: string;
}

function envoyHop({ envoyFormat, expression }: LogOptions) {
  const logger = typed("access_loggers.file.v3.FileAccessLog", {
    path: "/dev/stdout",
    log_format: envoyFormat ?? { text_format_source: { inline_string: ISTIO_TEXT_FORMAT } },
  });
  const filter = expression && {
    extension_filter: typed("access_loggers.filters.cel.v3.ExpressionFilter", { expression }),
  };
  return { connectionManager: { access_log: [{ ...logger, filter }] } };
}

const linesOf = (path: string): number =>
  Number.parseInt(execFileSync("wc", ["-l", path]).toString(), 10);

export const accessLog = (options: LogOptions = {}): Features => ({
  resources: () => [
    resource("telemetry.istio.io/v1", "Telemetry", "logs", {
      accessLogging: [
        {
          providers: [{ name: "envoy" }],
          filter: options.expression && { expression: options.expression },
        },
      ],
    }),
  ],
  outbound: envoyHop(options),
  inbound: envoyHop(options),
  async verify({ name, pids }, _, sent) {
    for (const pid of pids) {
      const output = `/proc/${pid}/fd/1`;
      await until(`${sent} log lines of ${name}`, () => linesOf(output) >= sent);
      truncateSync(output);
    }
  },
});
