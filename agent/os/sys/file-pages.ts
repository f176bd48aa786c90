// Reduces resident memory by dropping clean pages of the executable and its libraries. They come
// back from the page cache when touched.
//
// The kernel normally maps 64 KiB around each fault (fault-around), so a 120 MB program with
// scattered hot code keeps 30 MB resident. In ranges registered with a userfaultfd, a fault maps
// only its own page (mm/memory.c, should_fault_around), which leaves 8 MB.
// The userfaultfd has no other use and never gets an event. Nothing is write-protected, and the
// kernel would resolve writes itself (UFFD_FEATURE_WP_ASYNC, Linux 6.7, the only mode that accepts
// file mappings). If the kernel is older or rejects it, pages simply come back 64 KiB at a time.
import { closeSync, openSync, readFileSync, readlinkSync, readSync } from "node:fs";
import { type Arena, type Call, mapArena, openLibrary } from "./ffi.ts";
import { openLibc } from "./libc.ts";
import { SYSCALLS } from "./syscalls.ts";

const MADV_DONTNEED = 4;
/**
 * O_CLOEXEC, O_NONBLOCK, UFFD_USER_MODE_ONLY. The last excludes kernel-mode faults, so no privilege
 * is needed.
 */
const UFFD_FLAGS = 0x8_0000 | 0x800 | 1;
const UFFDIO_API = 0xc018_aa3f;
const UFFDIO_REGISTER = 0xc020_aa00;
const UFFD_API = 0xaa;
/** PAGEFAULT_FLAG_WP, WP_UNPOPULATED, WP_ASYNC */
const UFFD_FEATURES = 1 | (1 << 13) | (1 << 15);
const UFFDIO_REGISTER_MODE_WP = 2;
/** Bits 61 to 63 of an entry of /proc/PID/pagemap, in its upper word. */
const PM_OF_FILE = 1 << 29;
const PM_SWAPPED = 1 << 30;
const PM_PRESENT = 1 << 31;
/**
 * The section in which the runtime stores our code and its bytecode. It is in a data segment, but
 * is never written.
 */
const OWN_CODE = ".bun";

/** The running executable, even if its path now holds another file. */
const EXECUTABLE = "/proc/self/exe";

const MAPPING = /^([0-9a-f]+)-([0-9a-f]+) (\S+) ([0-9a-f]+) \S+ \S+\s*(.*)$/;

interface Range {
  readonly at: number;
  readonly bytes: number;
}
interface Mapping extends Range {
  readonly permissions: string;
  /** File offset of the mapping's first byte. */
  readonly offset: number;
  readonly file: string;
  residentKib: number;
  anonymousKib: number;
}

export class FilePages {
  readonly #libc = openLibrary("libc.so.6", {
    madvise: "i32 word word i32",
    syscall: "word word word",
    ioctl: "i32 i32 word at",
  });
  readonly #arena: Arena = mapArena(pageBytes());
  /**
   * The userfaultfd, open for the life of the process. Undefined if the kernel lacks the needed
   * features.
   */
  readonly #faults = openFaults(this.#libc, this.#arena, UFFD_FEATURES);

  /** Whether a fault maps only one page. */
  get mapsOnlyTouched(): boolean {
    return this.#faults !== undefined;
  }

  /**
   * Drops the clean pages and returns how many KiB of them were resident. From then on, only
   * touched pages come back.
   */
  drop(): number {
    let dropped = 0;
    for (const { at, bytes, residentKib } of this.#clean()) {
      this.#watch({ at, bytes });
      if (this.#libc.madvise(at, bytes, MADV_DONTNEED) === 0) dropped += residentKib;
    }
    return dropped;
  }

  /** Private file mappings that are unmodified. */
  #clean(): readonly (Range & { readonly residentKib: number })[] {
    const mappings = readMappings();
    const text = mappings.filter(
      ({ permissions, anonymousKib }) =>
        permissions[1] === "-" && permissions[3] === "p" && anonymousKib === 0,
    );
    const own = ownCode(mappings);
    return own === undefined ? text : [...text, own];
  }

  #watch({ at, bytes }: Range): void {
    if (this.#faults === undefined) return;
    const { words } = this.#arena;
    words.fill(0, 0, 8);
    setWord(words, 0, at);
    setWord(words, 2, bytes);
    setWord(words, 4, UFFDIO_REGISTER_MODE_WP);
    // If this fails, the range keeps using fault-around.
    this.#libc.ioctl(this.#faults, UFFDIO_REGISTER, this.#arena.base);
  }
}

/** Resident file-backed memory of this process, from a counter that the kernel maintains anyway. */
export function filePagesKib(): number {
  const [, , shared = "0"] = readFileSync("/proc/self/statm", "latin1").split(" ");
  return (Number(shared) * pageBytes()) / 1024;
}

let knownPageBytes: number | undefined;
/** Kernels for arm64 have pages of 4, 16 or 64 KiB. */
function pageBytes(): number {
  knownPageBytes ??= openLibrary("libc.so.6", { getpagesize: "i32" }).getpagesize();
  return knownPageBytes;
}

/** Opens a userfaultfd. Returns undefined if the kernel lacks it, or one of the `features` bits. */
export function openFaults(
  { syscall, ioctl }: { readonly syscall: Call; readonly ioctl: Call },
  { base, words }: Arena,
  features: number,
): number | undefined {
  const fd = Number(syscall(SYSCALLS.userfaultfd, UFFD_FLAGS));
  if (fd < 0) return undefined;
  words.fill(0, 0, 6);
  setWord(words, 0, UFFD_API);
  setWord(words, 2, features);
  if (ioctl(fd, UFFDIO_API, base) === 0) return fd;
  openLibc().close(fd); // Deno's closeSync() handles only descriptors opened by node:fs
  return undefined;
}

function setWord(words: Int32Array, at: number, value: number): void {
  words[at] = value | 0;
  words[at + 1] = Math.floor(value / 2 ** 32);
}

function readMappings(): readonly Mapping[] {
  const mappings: Mapping[] = [];
  let last: Mapping | undefined;
  for (const line of readFileSync("/proc/self/smaps", "latin1").split("\n")) {
    const found = MAPPING.exec(line);
    if (found !== null) {
      const [, from = "", to = "", permissions = "", offset = "", file = ""] = found;
      const at = Number.parseInt(from, 16);
      last = {
        at,
        bytes: Number.parseInt(to, 16) - at,
        permissions,
        offset: Number.parseInt(offset, 16),
        file,
        residentKib: 0,
        anonymousKib: 0,
      };
      if (file.startsWith("/")) mappings.push(last);
    } else if (last !== undefined) {
      if (line.startsWith("Rss:")) last.residentKib = Number.parseInt(line.slice(4), 10);
      if (line.startsWith("Anonymous:")) last.anonymousKib = Number.parseInt(line.slice(10), 10);
    }
  }
  return mappings;
}

/** The pages of our own code, provided that none has been written. */
function ownCode(mappings: readonly Mapping[]): (Range & { residentKib: number }) | undefined {
  const section = sectionOf(EXECUTABLE, OWN_CODE);
  if (section === undefined) return undefined;
  const file = readlinkSync(EXECUTABLE);
  const from = Math.ceil(section.offset / pageBytes()) * pageBytes();
  const to = Math.floor((section.offset + section.bytes) / pageBytes()) * pageBytes();
  const holder = mappings.find(
    (one) => one.file === file && one.offset <= from && to <= one.offset + one.bytes,
  );
  if (holder === undefined || to <= from) return undefined;
  const range = { at: holder.at + from - holder.offset, bytes: to - from };
  const residentKib = cleanKib(range);
  return residentKib === undefined ? undefined : { ...range, residentKib };
}

/** Resident KiB of the range, or undefined if any page differs from the file. */
function cleanKib({ at, bytes }: Range): number | undefined {
  const pages = bytes / pageBytes();
  const entries = readPart("/proc/self/pagemap", (at / pageBytes()) * 8, pages * 8);
  if (entries === undefined) return undefined;
  let present = 0;
  for (let page = 0; page < pages; page++) {
    const flags = entries.getUint32(page * 8 + 4, true);
    if ((flags & PM_SWAPPED) !== 0) return undefined;
    if ((flags & PM_PRESENT) === 0) continue;
    if ((flags & PM_OF_FILE) === 0) return undefined;
    present++;
  }
  return (present * pageBytes()) / 1024;
}

/** Finds the offset and size of a section in a little-endian ELF64 file. */
function sectionOf(
  file: string,
  wanted: string,
): { readonly offset: number; readonly bytes: number } | undefined {
  const header = readPart(file, 0, 64);
  if (header === undefined) return undefined;
  const count = header.getUint16(60, true);
  const table = readPart(file, Number(header.getBigUint64(40, true)), count * 64);
  if (table === undefined) return undefined;
  const extentOf = (index: number): { offset: number; bytes: number } => ({
    offset: Number(table.getBigUint64(index * 64 + 24, true)),
    bytes: Number(table.getBigUint64(index * 64 + 32, true)),
  });
  const names = extentOf(header.getUint16(62, true));
  const text = new TextDecoder("latin1").decode(readPart(file, names.offset, names.bytes));
  for (let index = 0; index < count; index++) {
    const at = table.getUint32(index * 64, true);
    if (text.startsWith(`${wanted}\0`, at)) return extentOf(index);
  }
  return undefined;
}

/** Returns undefined on a short read. */
function readPart(path: string, offset: number, bytes: number): DataView | undefined {
  const fd = openSync(path, "r");
  try {
    const part = new DataView(new ArrayBuffer(bytes));
    return readSync(fd, part, 0, bytes, offset) === bytes ? part : undefined;
  } finally {
    closeSync(fd);
  }
}
