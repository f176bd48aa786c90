// Building blocks of the resource schemas: strict objects that reject unknown and unsupported
// fields by name, and Istio's scalar types. Error messages are predicates ("must be ...", "is not
// ...") that follow the field's path.

import * as z from "zod";
import { isAscii } from "#agent/base/bytes.ts";
import { isRounded, parseDuration, parsePeriod } from "./duration.ts";
import { PORT_PROTOCOLS } from "./port-protocol.ts";
import { regexReason } from "./regex.ts";
import { suggest } from "./suggest.ts";

export const LIST_LENGTH_MAX = 4096;

export type Strict<S extends z.ZodRawShape> = z.ZodObject<S, z.core.$strict>;

export interface FieldsOptions {
  /** Name of the shape in the resource reference, where it is used in several places. */
  readonly named?: string;
  /** Istio fields that are not supported yet, each with an alternative (which may be empty). */
  readonly notYet?: Readonly<Record<string, string>>;
}

/**
 * An object schema that rejects other fields: with "not supported yet" if Istio has them, otherwise
 * with a did-you-mean.
 */
export function fields<S extends z.ZodRawShape>(
  shape: S,
  { notYet = {}, named }: FieldsOptions = {},
): Strict<S> {
  const known = Object.keys(shape);
  const refusal = z.unknown().refine(() => false, {
    error: (issue) => unknownField(String(issue.path?.at(-1)), known, notYet),
  });
  // A catch-all is used instead of strictObject, so that each unknown field gets its own problem
  // and path, and the object's checks still run.
  const object = z.object(shape).catchall(refusal).meta({ notYet, named });
  return object as unknown as Strict<S>;
}

const notSupported = (instead: string | undefined): string =>
  instead ? `is not supported yet: ${instead}` : "is not supported yet";

/** An enum that rejects Istio's other values by name, each with an alternative. */
export const choice = <const Values extends readonly string[]>(
  values: Values,
  notYet: Readonly<Record<string, string>>,
) =>
  z.enum(values, {
    error: ({ input }) =>
      typeof input === "string" && Object.hasOwn(notYet, input)
        ? `is ${input}, which ${notSupported(notYet[input])}`
        : undefined,
  });

function unknownField(
  name: string,
  known: readonly string[],
  notYet: Readonly<Record<string, string>>,
): string {
  if (Object.hasOwn(notYet, name)) return notSupported(notYet[name]);
  const near = suggest(name, [...known, ...Object.keys(notYet)]);
  if (near !== undefined) return `is not a field here; did you mean \`${near}\`?`;
  return `is not a field here; known are ${known.join(", ")}`;
}

type Rule<T> = (value: T) => string | undefined;

/**
 * Turns a rule into a zod check. The rule returns an error message, or undefined if the value is
 * valid.
 */
const must =
  <T>(rule: Rule<T>) =>
  (context: z.core.ParsePayload<T>): void => {
    const reason = rule(context.value);
    if (reason !== undefined)
      context.issues.push({
        code: "custom",
        message: reason,
        input: context.value,
        continue: true,
      });
  };

/** A string that satisfies a rule. */
const text = (rule: Rule<string>) => z.string().check(must(rule));

/** Reports an error at a path below the value, for checks across several fields. */
export type Report = (reason: string, ...path: (string | number)[]) => void;
export const across =
  <T>(rule: (value: T, report: Report) => void) =>
  (context: z.core.ParsePayload<T>): void =>
    rule(context.value, (message, ...path) => {
      context.issues.push({ code: "custom", message, path, input: context.value, continue: true });
    });

/** Returns a function that is true if it has received the same key before. */
export function repeats(): (key: unknown) => boolean {
  const seen = new Set<unknown>();
  return (key) => seen.size === seen.add(key).size;
}

/** Checks that no two items of a list have the same `name`. */
export const uniqueNames = across((items: readonly { name: string }[], report) => {
  const isRepeated = repeats();
  for (const [i, { name }] of items.entries())
    if (isRepeated(name)) report(`is named twice: \`${name}\``, i, "name");
});

/** Checks that an object has a field besides `ignored`. */
export const hasSetting = (ignored?: string) =>
  across((given: object, report) => {
    const isSet = ([name, value]: [string, unknown]): boolean =>
      name !== ignored && value !== undefined && !(Array.isArray(value) && value.length === 0);
    if (!Object.entries(given).some(isSet)) report("has no setting: add one, or remove it");
  });

const LABEL = /^[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?$/i;
export const isDomain = (name: string): boolean =>
  name.length <= 253 &&
  name
    .replace(/\.$/, "")
    .split(".")
    .every((label) => LABEL.test(label));
const IPV4 = z.ipv4();
const IPV6 = z.ipv6();
const CIDRS = z.union([z.cidrv4(), z.cidrv6(), IPV4, IPV6]);
export const isAddress = (name: string): boolean =>
  name.includes(":") ? IPV6.safeParse(name).success : z.regexes.ipv4.test(name);

export const nonEmpty = text((v) => (v === "" ? "must not be empty" : undefined));

/** A lower-case RFC 1123 label. */
export const dnsLabel = text((v) =>
  LABEL.test(v) && v === v.toLowerCase()
    ? undefined
    : "must be a DNS label: at most 63 of a-z, 0-9 and -, not first or last",
);

/** An RFC 1123 label in any case. */
export const portName = text((v) =>
  LABEL.test(v) ? undefined : "must be a port's name: at most 63 letters, digits and -",
);

/** A destination host, without wildcards. Short names are looked up in the resource's namespace. */
export const destinationHost = text((v) =>
  isDomain(v) ? undefined : "must be a host name such as `reviews` or `reviews.default.mesh`",
);

/** A domain whose last label is not a number, which excludes IPv4 addresses (RFC 1123 2.1). */
export const isHostName = (name: string): boolean =>
  isDomain(name) && !/(?:^|\.)\d+\.?$/.test(name);

/** A domain whose first label may be `*`, or begin with it: `*-dev.example.com`. */
export const isWildcardDomain = (name: string): boolean => isHostName(name.replace(/^\*[.-]?/, ""));

/** A destination host, or the wildcard host of a ServiceEntry. */
export const servedHost = text((v) =>
  isWildcardDomain(v)
    ? undefined
    : "must be a host name such as `reviews` or `reviews.default.mesh`",
);

/** A host, a wildcard such as `*.rest` or `*-rest`, or `*`. */
export const wildcardHost = text((v) =>
  v === "*" || isWildcardDomain(v) || isAddress(v)
    ? undefined
    : "must be a host name, optionally with a leading `*`",
);

export const subsetName = text((v) =>
  LABEL.test(v) ? undefined : "must be a subset name: at most 63 letters, digits and -",
);

export const cidr = text((v) =>
  CIDRS.safeParse(v).success
    ? undefined
    : "must be an IP address or a CIDR block such as 10.0.0.0/8",
);

export const port = z
  .int()
  .check(
    must((v: number) => (v >= 1 && v <= 65535 ? undefined : "must be a port from 1 to 65535")),
  );

export const atLeast = (min: number) =>
  z
    .int()
    .check(
      must((v: number) =>
        v >= min && v < 2 ** 31 ? undefined : `must be a whole number from ${min} to 2147483647`,
      ),
    );

export const percentValue = z
  .number()
  .check(must((v: number) => (v >= 0 && v <= 100 ? undefined : "must be from 0 to 100")));

export const wholePercent = z
  .int()
  .check(must((v: number) => (v >= 0 && v <= 100 ? undefined : "must be from 0 to 100")));

/** A duration of at least 1 ms, as Istio requires, in protobuf JSON form. */
export const duration = text((v) => {
  const parsed = parseDuration(v);
  if (!parsed.ok) return parsed.error;
  return parsed.value >= 1 ? precisionReason(v) : "must be at least 1ms";
});

const precisionReason = (value: string): string | undefined =>
  isRounded(value) ? "must be whole milliseconds" : undefined;

/** A duration or whole days, up to 31 days. */
export const period = text((v) => {
  const parsed = parsePeriod(v);
  return parsed.ok ? undefined : parsed.error;
});

/** A duration, or `0s`, which disables the limit. */
export const durationOrZero = text((v) => {
  const parsed = parseDuration(v);
  return parsed.ok ? precisionReason(v) : parsed.error;
});

/**
 * An RE2 regex. Matching takes linear time on any input, and backreferences and look-around are not
 * supported.
 */
export const regex = text(regexReason);

/** The agent rejects requests with other bytes in the path or host, so such a value never matches. */
export const asciiReason = (value: string): string | undefined =>
  isAscii(value)
    ? undefined
    : "must be ASCII, as requests are: percent-encode a path (`/caf%C3%A9`), and write a host in Punycode";

const LABEL_VALUE = /^(?:[a-z0-9](?:[-a-z0-9_.]{0,61}[a-z0-9])?)?$/i;
const LABEL_KEY =
  /^(?:[a-z0-9](?:[-a-z0-9.]{0,251}[a-z0-9])?\/)?[a-z0-9](?:[-a-z0-9_.]{0,61}[a-z0-9])?$/i;

/** Labels with exact names and values, without wildcards. */
export const labels = z.record(z.string(), z.string()).check(
  across((given, report) => {
    for (const [name, value] of Object.entries(given)) {
      if (!LABEL_KEY.test(name)) report("is not a label name", name);
      if (!LABEL_VALUE.test(value))
        report("must be a label value: at most 63 letters, digits, -, _ and .; no wildcards", name);
    }
  }),
);

/** The checks of a longer list do not run, because some compare all pairs of items. */
export const list = <T extends z.ZodType>(item: T) =>
  z.array(item).max(LIST_LENGTH_MAX, { abort: true });
/** A list that must not be empty, because an empty one would invert its author's intent. */
export const nonEmptyList = <T extends z.ZodType>(item: T) =>
  list(item).check(
    must((v) => (v.length === 0 ? "must not be empty: name something or remove it" : undefined)),
  );

/** Namespaces in which a resource is visible. */
export const exportedTo = list(
  text((v) =>
    ["*", ".", "~"].includes(v) || (LABEL.test(v) && v === v.toLowerCase())
      ? undefined
      : "must be a namespace, `.` for its own, `*` for all, or `~` for none",
  ),
).check(
  across((names, report) => {
    const seen = new Set<string>();
    names.forEach((name, i) => {
      if (seen.has(name)) report("is named twice", i);
      else if (names.length > 1 && ["*", "~"].includes(name)) report("must be the only entry", i);
      seen.add(name);
    });
  }),
);

/** Only a service can be exported to no namespace. */
export const ruleExportedTo = exportedTo.check(
  across((names, report) => {
    if (names.includes("~")) report("must not be `~`: delete a rule that applies to no client");
  }),
);

const LOCALITY_PART = /^[^/*\s]+$/;
/** `REGION`, `REGION/ZONE` or `REGION/ZONE/SUBZONE`. */
export const locality = text((v) =>
  v.split("/").length <= 3 && v.split("/").every((part) => LOCALITY_PART.test(part))
    ? undefined
    : "must be a locality such as `us-west/zone1`",
);
/** A locality, or a pattern that matches everything below one. */
export const localityPattern = text((v) =>
  v === "*" ||
  (v.split("/").length <= 3 &&
    v
      .replace(/\/\*$/, "")
      .split("/")
      .every((part) => LOCALITY_PART.test(part)))
    ? undefined
    : "must be a locality such as `us-west/zone1` or `us-west/*`",
);

/** Istio compares protocols case-insensitively. */
export const portProtocolName = z.string().check(
  across((name, report) => {
    if (!PORT_PROTOCOLS.includes(name.toUpperCase()))
      report(`must be ${PORT_PROTOCOLS.join(", ")}, not ${JSON.stringify(name)}`);
  }),
);
