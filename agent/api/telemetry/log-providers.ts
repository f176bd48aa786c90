// Schemas of the MeshConfig's access log settings: `accessLogFile`, its format, and the log
// providers that a Telemetry can name.
// https://istio.io/latest/docs/reference/config/istio.mesh.v1alpha1/#MeshConfig-ExtensionProvider-EnvoyFileAccessLogProvider

import * as z from "zod";
import { across, fields, type Report } from "#agent/api/schema/schema-parts.ts";
import { LOG_DIR } from "#agent/api/session/admin.ts";
import type { Result } from "#agent/base/result.ts";
import type { LogFormat } from "./access-format.ts";
import { checkedFormat, isSyslogAddress, logFileName, STDOUT_PATH } from "./log-settings.ts";
import { otlpEndpoint } from "./otlp-provider.ts";

/** In the order of their numbers (RFC 5424 6.2.1), from `local0` on. */
const LOCAL_FACILITIES = [
  "local0",
  "local1",
  "local2",
  "local3",
  "local4",
  "local5",
  "local6",
  "local7",
] as const;

const PATH_REASON = `must be ${STDOUT_PATH} or ${LOG_DIR}/NAME.log: agents write to no other directory, so that a resource cannot overwrite a host's files`;
const PATH_PROSE = `\`${STDOUT_PATH}\`, or \`${LOG_DIR}/NAME.log\`. An agent's \`--log-dir\` replaces that directory, and \`NAME.log\` alone means the same.`;
const isLogPath = (path: string): boolean =>
  path === STDOUT_PATH || logFileName(path) !== undefined;

export const meshLogFields = {
  accessLogFile: z
    .string()
    .refine((path) => path === "" || isLogPath(path), { error: PATH_REASON })
    .optional()
    .describe(
      `Logs all calls of all workloads, unless a Telemetry or \`defaultProviders\` names providers. ${PATH_PROSE} Default: no log.`,
    ),
  accessLogFormat: z
    .string()
    .optional()
    .describe(
      "For `accessLogFile` and the provider `envoy`: a line with [operators](../tasks/logs.md#formats), or with encoding JSON an object of such texts. Default: Istio's.",
    ),
  accessLogEncoding: z.enum(["TEXT", "JSON"]).optional().describe("Default TEXT."),
};

const formatCheck = (read: (value: unknown) => Result<LogFormat, string>) =>
  across((value: unknown, report: Report) => {
    const format = read(value);
    if (!format.ok) report(format.error);
  });

const formatFields = {
  text: z
    .string()
    .min(1)
    .check(formatCheck((text) => checkedFormat(String(text))))
    .optional()
    .describe(
      "One line with [Envoy's operators](../tasks/logs.md#formats). Default: Istio's format.",
    ),
  labels: z
    .record(z.string(), z.unknown())
    .check(formatCheck((labels) => checkedFormat(undefined, labels)))
    .optional()
    .describe(
      "Formats by key, for JSON lines or OTLP attributes. `{}` selects the default fields.",
    ),
  omitEmptyValues: z
    .boolean()
    .optional()
    .describe("An operator without a value leaves no `-` in text and no `null` in JSON."),
};

const lineFormat = fields(formatFields, { named: "LogFormat" })
  .check(
    across(({ text, labels }, report) => {
      if (text !== undefined && labels !== undefined)
        report("must not be set together with `text`: remove one of them", "labels");
    }),
  )
  .optional()
  .describe("Default: Istio's text format.");

export type LogFormatSpec = z.infer<typeof lineFormat>;

export const fileRotation = fields({
  maxMegabytes: z
    .int()
    .min(0)
    .max(10_240)
    .optional()
    .describe("Size in MiB at which the file is rotated. 0: never, as for logrotate. Default 50."),
  maxFiles: z.int().min(1).max(100).optional().describe("Rotated files that are kept. Default 3."),
})
  .optional()
  .describe("Not in Istio. Bounds the disk space of a file.");

export const syslogFacility = z
  .enum(["user", "daemon", ...LOCAL_FACILITIES])
  .optional()
  .describe("Default `local0`.");

export const logProviders = {
  envoyFileAccessLog: fields({
    path: z
      .string()
      .refine(isLogPath, { error: PATH_REASON })
      .optional()
      .describe(`${PATH_PROSE} Default \`${STDOUT_PATH}\`.`),
    logFormat: lineFormat,
    omitEmptyValues: formatFields.omitEmptyValues,
    rotation: fileRotation,
  })
    .check(
      across(({ path = STDOUT_PATH, rotation }, report) => {
        if (path === STDOUT_PATH && rotation !== undefined)
          report("needs a file: set `path`", "rotation");
      }),
    )
    .optional()
    .describe("An access log on standard output or in a file."),
  syslog: fields({
    address: z
      .string()
      .refine(isSyslogAddress, {
        error:
          "must be /dev/log, udp://HOST:PORT or tcp://HOST:PORT; for TLS let a local syslog daemon forward",
      })
      .optional()
      .describe(
        "`/dev/log` (default), `udp://HOST:PORT` or `tcp://HOST:PORT`. Agents connect directly, outside the mesh and without TLS.",
      ),
    facility: syslogFacility,
    logFormat: lineFormat,
  })
    .optional()
    .describe("Not in Istio. An access log to a syslog daemon."),
  envoyOtelAls: fields({
    ...otlpEndpoint,
    logName: z
      .string()
      .min(1)
      .max(256)
      .optional()
      .describe("The resource attribute `log_name`. Default `otel_envoy_accesslog`."),
    logFormat: fields(formatFields)
      .optional()
      .describe("`text` is the body of each record, and `labels` are its attributes."),
  })
    .check(
      across(({ grpc, http }, report) => {
        if (grpc !== undefined && http !== undefined)
          report("must not be set together with `grpc`: remove one of them", "http");
      }),
    )
    .optional()
    .describe("An access log to a collector that receives OTLP."),
};
