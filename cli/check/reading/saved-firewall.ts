// Finds saved firewall configurations that contain the mesh's own rules. Such a file may not load:
// it names ipsets and cgroups that do not exist at boot, and a table that only its owner may change.
import { namesIn, readText } from "#agent/io/host-files.ts";

/** The files that the nftables and iptables services of Debian, Red Hat and Arch load. */
const FILES = [
  "nftables.conf",
  "sysconfig/nftables.conf",
  "sysconfig/iptables",
  "sysconfig/ip6tables",
];
const DIRECTORIES = ["iptables", "nftables", "nftables.d"];

/** Valid both for JavaScript and for `sed -E`. */
const OUR_TABLE =
  "^table inet ironmesh(_guard|_guard_copy|_names|_names_owned|_open_[0-9_]+|_trace_[0-9]+)? ";
const OUR_CHAIN = "(^:|chain |-[Ajg] |jump )IRONMESH_";
const OURS = new RegExp(`${OUR_TABLE}|${OUR_CHAIN}`, "m");

/** Returns the paths of those files. Unreadable files are skipped. */
export const findSavedRules = (etc = "/etc"): readonly string[] =>
  [
    ...FILES,
    ...DIRECTORIES.flatMap((one) => namesIn(`${etc}/${one}`).map((name) => `${one}/${name}`)),
  ]
    .filter((name) => /^[\w./-]+$/.test(name)) // the name becomes part of a shell command
    .map((name) => `${etc}/${name}`)
    .filter((path) => OURS.test(readText(path) ?? ""));

/** Removes the mesh's rules from the output of `nft list ruleset` or `iptables-save`. */
export const removeSavedRulesCommand = (path: string): string =>
  `sed -i -E '/${OUR_TABLE}/,/^}/d; /^\\tchain IRONMESH_/,/^\\t}/d; /${OUR_CHAIN}/d' ${path}`;
