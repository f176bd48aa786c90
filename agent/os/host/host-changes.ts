// Detects that another program may have changed this host: firewall tables, routing rules, our
// routes, interfaces, addresses, files in /etc and resolv.conf. It reads no details, because the
// listener compares the host with the desired state. The kernel pushes the events (netlink(7),
// inotify(7)), so an idle host costs nothing.
import { realpath } from "node:fs/promises";
import { dirname } from "node:path";
import { ARGUMENTS_AT, type Loop, SCRATCH_AT, type Watcher } from "#agent/os/loop/loop.ts";
import { attachFilter, type BpfInstruction, setOption } from "#agent/os/loop/socket.ts";
import {
  AF_NETLINK,
  NETLINK_NETFILTER,
  NETLINK_ROUTE,
  openNetlink,
} from "#agent/os/netlink/socket.ts";
import { ENOBUFS, SO_RCVBUF, SOCK_FLAGS, SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { ROUTE_PROTOCOL } from "#agent/os/sys/marks.ts";
import { DYNAMIC_USERS } from "./host-users.ts";

/** Debounce delay, because programs make several changes in a row. */
const GATHER_MS = 20;
/**
 * Minimum interval between reports during a burst of changes, such as Docker restarting 50
 * containers.
 */
const REPORT_EVERY_MS = 250;

/** Bits of linux/rtnetlink.h: LINK, IPV4_IFADDR, IPV4_ROUTE, IPV4_RULE, IPV6_IFADDR, IPV6_ROUTE, IPV6_RULE. */
const ROUTE_GROUPS = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | 0x4_0000;
/** NFNLGRP_NFTABLES */
const NFTABLES_GROUP = 0x40;
/** A full queue drops events, but the overflow itself is still reported. */
const QUEUE_BYTES = 16_384;
const READ_BYTES = 4_096;

const PASS = -1;
const DROP = 0;
/** Classic BPF (linux/filter.h): code, jump if true, jump if false, operand. */
const loadByte = (at: number): BpfInstruction => [0x30, 0, 0, at];
const isEqual = (value: number, ifTrue: number, ifFalse: number): BpfInstruction => [
  ...([0x15, ifTrue, ifFalse] as const),
  value,
];
const verdict = (value: number): BpfInstruction => [0x06, 0, 0, value];
/** Low byte of nlmsg_type; x86-64 and arm64 are little-endian. */
const TYPE_AT = 4;
/** rtm_protocol, after struct nlmsghdr. */
const PROTOCOL_AT = 16 + 5;

/**
 * Drops set element events, which the DNS lease causes three times a second, and the notice that
 * ends each transaction.
 */
const NFTABLES_FILTER = [
  loadByte(TYPE_AT),
  isEqual(12, 3, 0), // NFT_MSG_NEWSETELEM
  isEqual(14, 2, 0), // NFT_MSG_DELSETELEM
  isEqual(15, 1, 0), // NFT_MSG_NEWGEN
  verdict(PASS),
  verdict(DROP),
];
/**
 * Of the route events, passes only deletions of our routes. A router may change thousands of routes
 * a second.
 */
const ROUTE_FILTER = [
  loadByte(TYPE_AT),
  isEqual(24, 4, 0), // RTM_NEWROUTE
  isEqual(25, 0, 2), // RTM_DELROUTE
  loadByte(PROTOCOL_AT),
  isEqual(ROUTE_PROTOCOL, 0, 1),
  verdict(PASS),
  verdict(DROP),
];

/** IN_MODIFY, IN_CLOSE_WRITE, IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE, IN_DELETE */
const FILE_EVENTS = 0x2 | 0x8 | 0x40 | 0x80 | 0x100 | 0x200;

export class HostChanges implements Watcher {
  readonly #loop: Loop;
  readonly #report: () => void;
  readonly #descriptors: readonly number[];
  readonly #files: number;
  #reportedMs = Number.NEGATIVE_INFINITY;
  /** The highest watch descriptor. The kernel numbers new watches upwards. */
  #lastWatch = 0;
  #isResolving = false;
  #isBatching = false;
  #isClosed = false;

  constructor(loop: Loop, report: () => void) {
    this.#loop = loop;
    this.#report = report;
    this.#files = loop.libc.inotify_init1(SOCK_FLAGS); // IN_NONBLOCK and IN_CLOEXEC have the same values
    // Sources that the kernel rejects are left out. The periodic check finds their changes.
    this.#descriptors = [
      this.#listen(NETLINK_NETFILTER, NFTABLES_GROUP, NFTABLES_FILTER),
      this.#listen(NETLINK_ROUTE, ROUTE_GROUPS, ROUTE_FILTER),
      this.#files,
    ].filter((fd) => fd >= 0);
    void this.#watchFiles();
    for (const fd of this.#descriptors) loop.watch(fd, this, "level");
  }

  onReady(): void {
    if (this.#isBatching || this.#isClosed) return;
    this.#isBatching = true;
    const { wheel } = this.#loop;
    for (const fd of this.#descriptors) {
      this.#loop.unwatch(fd);
      this.#loop.hold(fd); // so that it is closed if this thread dies
    }
    const restMs = this.#reportedMs + REPORT_EVERY_MS - this.#loop.nowMs();
    wheel.after(Math.max(GATHER_MS, restMs), () => this.#reportAll());
  }

  /** Drains the queues before reporting, so that later events cause another report. */
  #reportAll(): void {
    if (this.#isClosed) return;
    this.#isBatching = false;
    this.#reportedMs = this.#loop.nowMs();
    for (const fd of this.#descriptors) this.#drain(fd);
    void this.#watchFiles();
    for (const fd of this.#descriptors) {
      this.#loop.unwatch(fd);
      this.#loop.watch(fd, this, "level");
    }
    this.#report();
  }

  #drain(fd: number): void {
    const { libc } = this.#loop;
    const at = this.#loop.at(SCRATCH_AT);
    while (libc.read(fd, at, READ_BYTES) > 0 || this.#loop.errno() === ENOBUFS);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    for (const fd of this.#descriptors) {
      this.#loop.unwatch(fd);
      this.#loop.closeLater(fd);
    }
  }

  /** Returns the descriptor, or -1 if the kernel rejects the subscription. */
  #listen(protocol: number, groups: number, filter: readonly BpfInstruction[]): number {
    const { libc, arena } = this.#loop;
    const fd = openNetlink(libc, protocol);
    if (fd < 0) return -1;
    setOption(this.#loop, fd, SOL_SOCKET, SO_RCVBUF, QUEUE_BYTES);
    attachFilter(this.#loop, fd, filter);
    const word = ARGUMENTS_AT >> 2; // struct sockaddr_nl
    arena.words.set([AF_NETLINK, 0, groups], word);
    if (libc.bind(fd, this.#loop.at(ARGUMENTS_AT), 12) === 0) return fd;
    libc.close(fd);
    return -1;
  }

  /**
   * resolv.conf is often a symlink, so the directories of both the link and its target are watched.
   * The file itself is watched in case it is a mount point. Adding a watch twice has no effect.
   * The runtime's thread pool resolves the link first, because that may wait for the disk.
   */
  async #watchFiles(): Promise<void> {
    if (this.#isResolving) return;
    this.#isResolving = true;
    const link = "/etc/resolv.conf";
    // For a dangling or missing link, the watch on /etc reports when that changes.
    const target = await this.#loop.waitFor(realpath(link).catch(() => link));
    this.#isResolving = false;
    if (this.#isClosed) return;
    const before = this.#lastWatch;
    for (const path of [
      dirname(link),
      link,
      dirname(target),
      "/run/systemd/resolve",
      DYNAMIC_USERS,
    ]) {
      const at = this.#loop.at(SCRATCH_AT);
      this.#loop.arena.bytes.set(new TextEncoder().encode(`${path}\0`), SCRATCH_AT);
      const watch = this.#loop.libc.inotify_add_watch(this.#files, at, FILE_EVENTS);
      this.#lastWatch = Math.max(this.#lastWatch, watch);
    }
    // A file may have changed before its watch began.
    if (before > 0 && this.#lastWatch > before) this.onReady();
  }
}
