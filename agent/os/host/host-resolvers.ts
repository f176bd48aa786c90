// Finds the DNS resolvers that this host's programs use. Most use those in /etc/resolv.conf
// (resolv.conf(5)). If nsswitch.conf lists `resolve`, programs call systemd-resolved without DNS
// (nss-resolve(8)), and it queries its own servers (systemd-resolved.service(8)).

import { hostname } from "node:os";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { cachedText } from "#agent/os/files/cached-reads.ts";

export interface HostResolvers {
  /** From resolv.conf; at most three, as in glibc (MAXNS). */
  readonly listed: readonly string[];
  /**
   * The upstream servers of systemd-resolved, if programs use it. Containers query them directly,
   * because they cannot reach its loopback address.
   */
  readonly ofResolved: readonly string[];
  /** Search domains in lower case, without leading or trailing dots. */
  readonly searchDomains: readonly string[];
}

export interface ResolverFiles {
  readonly resolvConf: string;
  readonly nsswitch: string;
  /** Always written by systemd-resolved, whichever program writes resolv.conf. */
  readonly ofResolved: string;
}

const FILES: ResolverFiles = {
  resolvConf: "/etc/resolv.conf",
  nsswitch: "/etc/nsswitch.conf",
  ofResolved: "/run/systemd/resolve/resolv.conf",
};

/** The stub listeners of systemd-resolved. */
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
  return cachedText(path) ?? ""; // a host may lack the file
}

const serversIn = (text: string): readonly string[] =>
  text
    .split("\n")
    .map((line) => /^\s*nameserver\s+(\S+)/.exec(line)?.[1] ?? "")
    .filter((address) => ipFamily(address.split("%", 1)[0] ?? "") !== 0); // an address with a zone is rejected later, with a specific error

/** The last `search` or `domain` line wins. The default is the domain of the host name. */
function searchedIn(text: string): readonly string[] {
  const last = [...text.matchAll(/^\s*(?:search|domain)\s+(.*)$/gm)].at(-1)?.[1];
  const domains = last?.split(/\s+/) ?? [hostname().split(".").slice(1).join(".")];
  return domains.map((one) => one.toLowerCase().replace(/^\.+|\.+$/g, "")).filter(Boolean);
}
