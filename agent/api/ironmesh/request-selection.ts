// The field `to` of BodyLimit, Compression, ErrorPage and OIDCAuthentication. Like routes, they
// ignore the port in a request's Host.

import { across, fields, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { operation } from "#agent/api/security/security.ts";

export const requestSelection = nonEmptyList(
  fields({
    operation: operation.describe(
      "All specified conditions must match. A host matches with any port.",
    ),
  }).check(
    across((given, report) => {
      for (const field of ["hosts", "notHosts"] as const)
        for (const [index, host] of (given.operation[field] ?? []).entries())
          if (/:[\d*]*$/.test(host))
            report(
              "must have no port, because a host matches with any: use `ports`",
              "operation",
              field,
              index,
            );
    }),
  ),
);
