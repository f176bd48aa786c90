// Schema of `audit` in the MeshConfig: the sinks that receive audit records. A sink is an address
// and not a mesh service, so that no routing resource can divert or drop the records.
import * as z from "zod";
import { across, fields, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { fileRotation, syslogFacility } from "./log-providers.ts";
import { exportHeaders } from "./otlp-provider.ts";

const CERTIFICATES =
  /^\s*(?:-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----\s*)+$/;
const SYSLOG_ADDRESS = /^tls:\/\/(?:[A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]+\])(?::[1-9]\d{0,4})?$/;
const OTLP_URL =
  /^(?:https:\/\/[^\s/\\@?#]+|http:\/\/(?:127(?:\.\d+){3}|\[::1\])(?::\d+)?)\/[^\s?#]*$/;

const address = (pattern: RegExp, error: string) =>
  z
    .string()
    .max(1_024)
    .refine((text) => pattern.test(text) && URL.canParse(text), { error });

const tls = fields({
  mode: z
    .enum(["SIMPLE", "MUTUAL"])
    .optional()
    .describe("MUTUAL presents the mesh certificate of the host or server. Default SIMPLE."),
  caBundle: z
    .string()
    .max(32_768)
    .regex(CERTIFICATES, { error: "must be PEM certificates: paste the file's content" })
    .optional()
    .describe("PEM certificates of the collector's CA. Default: the host's CAs."),
})
  .optional()
  .describe("The collector's certificate must be valid for the host of its address.");

const sink = fields({
  name: z
    .string()
    .regex(/^[a-z0-9][a-z0-9-]{0,62}$/, { error: "must be at most 63 of a-z, 0-9 and -" })
    .describe("Identifies the sink's buffer. Keep it when the collector's address changes."),
  file: fields({ rotation: fileRotation })
    .optional()
    .describe("Writes `audit-NAME.jsonl` in the log directory of each agent and server."),
  syslog: fields({
    address: address(SYSLOG_ADDRESS, "must be tls://HOST:PORT").describe(
      "`tls://HOST:PORT`. The default port is 6514.",
    ),
    facility: syslogFacility,
    tls,
  })
    .optional()
    .describe("Sends syslog over TLS (RFC 5425)."),
  otlp: fields({
    url: address(
      OTLP_URL,
      "must be like https://HOST:4318/v1/logs, without a password or query; http:// is only for 127.0.0.1 and [::1]",
    ).describe("Such as `https://HOST:4318/v1/logs`. Only a loopback address may use `http://`."),
    headers: exportHeaders,
    tls,
  })
    .check(
      across(({ url, tls: settings }, report) => {
        if (settings !== undefined && url.startsWith("http:"))
          report("needs an https:// URL", "tls");
      }),
    )
    .optional()
    .describe("Sends OTLP logs over HTTP, as protobuf."),
}).check(
  across(({ name: _, ...forms }, report) => {
    if (Object.keys(forms).length !== 1) report("must have exactly one of file, syslog and otlp");
  }),
);

export const auditSettings = fields({
  sinks: nonEmptyList(sink)
    .max(4)
    .check(
      across((sinks, report) => {
        sinks.forEach(({ name }, i) => {
          if (sinks.findIndex((one) => one.name === name) !== i)
            report(`is named twice: \`${name}\``, i, "name");
        });
      }),
    )
    .describe("Each sink receives every record, directly from each agent and server."),
  bufferMegabytes: z
    .int()
    .min(1)
    .max(1_024)
    .optional()
    .describe(
      "Disk space in MiB for undelivered records, for each sink on each host. Default 256.",
    ),
});

export type AuditSettings = z.infer<typeof auditSettings>;
export type AuditSinkSpec = z.infer<typeof sink>;
