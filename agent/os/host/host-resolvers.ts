// Whom this host's programs ask for names. Most ask the resolvers of /etc/resolv.conf (resolv.conf(5)). Where nsswitch.conf has `resolve`, programs ask
// systemd-resolved without any DNS (nss-resolve(8)), and it asks its own servers (systemd-resolved.service(8)).
import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { ipFamily } from "../../base/net/ip-text.ts";

export interface HostResolvers {
  /** Of resolv.conf, at most three as in glibc (MAXNS). */
  readonly listed: readonly string[];
  /** Servers of systemd-resolved, if programs ask it. Containers ask them directly, since its own address means nothing to them. */
  readonly ofResolved: readonly string[];
  /** What programs append to a name, lower case, without dots at either end. */
  readonly searchDomains: readonly string[];
}

export interface ResolverFiles {
  readonly resolvConf: string;
  readonly nsswitch: string;
  /** Written by systemd-resolved, whoever wrote the other one. */
  readonly ofResolved: string;
}

const FILES: ResolverFiles = {
  resolvConf: "/etc/resolv.conf",
  nsswitch: "/etc/nsswitch.conf",
  ofResolved: "/run/systemd/resolve/resolv.conf",
};

/** Its DNS server on loopback. */
const STUBS = ["127.0.0.53", "127.0.0.54"];

export function readHostResolvers(files = FILES): HostResolvers {
  const text = textOf(files.resolvConf);
  const listed = serversIn(text).slice(0, 3);
  const isResolvedUsed = usesNssResolve(files) || listed.some((one) => STUBS.includes(one));
  const behind = isResolvedUsed ? textOf(files.ofResolved) : "";
  return {
    listed,
    // Link-local ones with a zone cannot be matched by the redirect.
    ofResolved: serversIn(behind).filter((address) => !address.includes("%")),
    searchDomains: [
      ...new Set([...searchedIn(text), ...(behind === "" ? [] : searchedIn(behind))]),
    ],
  };
}

const usesNssResolve = ({ nsswitch }: ResolverFiles): boolean =>
  /^\s*hosts:.*\sresolve(\s|$)/m.test(textOf(nsswitch));

function textOf(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return ""; // a host without the file
  }
}

const serversIn = (text: string): readonly string[] =>
  text
    .split("\n")
    .map((line) => /^\s*nameserver\s+(\S+)/.exec(line)?.[1] ?? "")
    .filter((address) => ipFamily(address.split("%", 1)[0] ?? "") !== 0); // a zone is refused by name later

/** The last line counts. Without one it is the domain of the host's own name. */
function searchedIn(text: string): readonly string[] {
  const last = [...text.matchAll(/^\s*(?:search|domain)\s+(.*)$/gm)].at(-1)?.[1];
  const domains = last?.split(/\s+/) ?? [hostname().split(".").slice(1).join(".")];
  return domains.map((one) => one.toLowerCase().replace(/^\.+|\.+$/g, "")).filter(Boolean);
}
