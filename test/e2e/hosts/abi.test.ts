// Compares agent/os/ with the oldest supported C library, and with the headers of both architectures.
// This also covers code that runs only after a rare event.
import { describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { SYSCALLS_BY_ARCHITECTURE } from "#agent/os/sys/syscalls.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";

const skips = isSkipped("the ABI", process.arch === "x64" ? needsProgram("cc") : "needs x86-64");
const SOURCES = [...new Bun.Glob("agent/os/**/*.ts").scanSync()]
  .filter((path) => !/\.test\.ts$|\/tests\//.test(path))
  .map((path) => readFileSync(path, "utf8"));
const output = (program: string, args: readonly string[], input = ""): string =>
  execFileSync(program, args, { input, encoding: "utf8", maxBuffer: 16_777_216 });

const HEADERS = `stddef aio dirent dlfcn errno fcntl limits poll sched signal time unistd netinet/in netinet/udp
  sys/epoll sys/inotify sys/ioctl sys/mman sys/prctl sys/socket sys/syscall sys/un
  linux/filter linux/inet_diag linux/io_uring linux/netfilter_ipv4 linux/rtnetlink linux/sock_diag linux/sockios linux/tcp`;
const INCLUDES = HEADERS.split(/\s+/)
  .map((name) => `#include <${name}.h>\n`)
  .join("");
/** Both ABIs are LP64 with natural alignment, so this host's compiler can evaluate arm64's headers. */
const FLAGS = {
  x64: [],
  arm64: [
    "-U__x86_64__",
    "-D__aarch64__",
    "--sysroot=/nonexistent",
    "-idirafter/usr/aarch64-linux-gnu/include",
  ],
};
type Architecture = keyof typeof FLAGS;

const compile = (architecture: Architecture, source: string, ...args: readonly string[]): string =>
  output(
    "cc",
    ["-D_GNU_SOURCE", ...FLAGS[architecture], ...args, "-xc", "-o-", "-"],
    INCLUDES + source,
  );

/** Returns `EXPRESSION = VALUE` for each constant C expression, with the value's low 32 bits. */
function evaluate(architecture: Architecture, expressions: readonly string[]): string[] {
  const assembly = compile(architecture, `int values[] = { ${expressions.join()} };`, "-S");
  return [...assembly.slice(assembly.indexOf("values:")).matchAll(/\.long\s+(\S+)/g)]
    .slice(0, expressions.length)
    .map(([, value], i) => `${expressions[i]} = ${Number(value) | 0}`);
}

function expectValues(architecture: Architecture, values: readonly (readonly [string, number])[]) {
  expect(values.map(([name, value]) => `${name} = ${value | 0}`)).toEqual(
    evaluate(
      architecture,
      values.map(([name]) => name),
    ),
  );
}

/** The structures that the agent reads or writes at fixed offsets, with some of their members. */
const STRUCTURES = {
  aiocb: "aio_buf aio_nbytes aio_sigevent",
  aioinit: "aio_idle_time",
  cmsghdr: "cmsg_level cmsg_type",
  dirent64: "d_reclen d_name",
  in_pktinfo: "ipi_spec_dst",
  in6_pktinfo: "ipi6_ifindex",
  inet_diag_msg: "idiag_uid idiag_inode",
  inotify_event: "len",
  io_uring_params: "sq_off cq_off",
  io_uring_sqe: "addr len user_data",
  iovec: "iov_len",
  itimerspec: "it_interval.tv_nsec it_value",
  linger: "l_linger",
  msghdr: "msg_namelen msg_iov msg_iovlen msg_control msg_controllen msg_flags",
  pollfd: "events revents",
  sigevent: "sigev_notify sigev_notify_function",
  sock_fprog: "filter",
  sockaddr_in6: "sin6_addr",
  sockaddr_un: "sun_path",
  tcp_info: "tcpi_unacked tcpi_rtt tcpi_bytes_acked tcpi_segs_in tcpi_bytes_sent",
  timeval: "tv_usec",
  ucred: "uid gid",
};
/** The code combines these into constants with other names. */
const COMBINED =
  `SOCK_NONBLOCK O_NONBLOCK PROT_READ PROT_WRITE MAP_SHARED MAP_PRIVATE MAP_POPULATE MAP_ANONYMOUS
  MAP_FIXED_NOREPLACE EPOLLET IN_ALL_EVENTS`.split(/\s+/);

describe.skipIf(skips)("the agent's FFI", () => {
  test("binds only functions that glibc 2.17 has", () => {
    const directory = `${output("bash", ["test/peers/glibc"]).trim()}/2.17`;
    const [libc = "", librt = "", libdl = ""] = ["libc.so.6", "librt.so.1", "libdl.so.2"].map(
      (name) => output("nm", ["-D", "--defined-only", `${directory}/${name}`]),
    );
    const bound = SOURCES.flatMap((text) => {
      const symbols =
        libc +
        (text.includes("openRealTime(") ? librt : "") +
        (text.includes("libdl.so") ? libdl : "");
      return [...text.matchAll(/(?<=^ +|[{,] )(\w+): "(?:i32|u32|word)(?: \w+)*"/gm)]
        .filter(([, name = ""]) => !["i32", "u32", "at"].includes(name))
        .map(([, name]) => ({ name, exists: symbols.includes(` ${name}@@`) }));
    });
    expect(bound.length).toBeGreaterThan(60);
    expect(bound.filter(({ exists }) => !exists)).toEqual([]);
  });

  for (const architecture of ["x64", "arm64"] as const) {
    test(`has the system call numbers of ${architecture}`, () => {
      const numbers = Object.entries(SYSCALLS_BY_ARCHITECTURE[architecture]);
      expectValues(
        architecture,
        numbers.map(([name, number]) => [`__NR_${name}`, number]),
      );
    });

    test(`has the value of ${architecture} for each constant with a name from the headers`, () => {
      const names = new Set(compile(architecture, "", "-E", "-dD").match(/\w+/g));
      const constants = [...SOURCES.join("").matchAll(/const ([A-Z]\w+) = (\d\w*);/g)]
        .map(([, name = "", value = ""]) => [name, Number(value.replaceAll("_", ""))] as const)
        // The bounds are our own, and the header does not cut that mask to its 16 bits.
        .filter(([name]) => names.has(name) && !/_MAX$|^NLA_TYPE_MASK$/.test(name));
      expect(constants.length).toBeGreaterThan(100);
      expectValues(architecture, constants);
    });
  }

  test("uses structures and flags that are equal on both architectures, except for epoll_event", () => {
    const layouts = Object.entries(STRUCTURES).flatMap(([name, members]) => [
      `sizeof(struct ${name})`,
      ...members.split(" ").map((member) => `offsetof(struct ${name}, ${member})`),
    ]);
    const all = [...layouts, ...COMBINED];
    expect(evaluate("arm64", all)).toEqual(evaluate("x64", all));
    expectValues("x64", [["offsetof(struct epoll_event, data)", 4]]);
    expectValues("arm64", [["offsetof(struct epoll_event, data)", 8]]);
  });
});
