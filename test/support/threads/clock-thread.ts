// A worker thread that reports its event loop's time and exits.
import { Loop } from "#agent/os/loop/loop.ts";

declare function postMessage(timeMs: number): void;

postMessage(new Loop({ usesUring: false }).nowMs());
