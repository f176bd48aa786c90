// Inserts fuel checks into a function. One unit of fuel is about one instruction. A check subtracts
// from a global, and calls the host when the result is negative. Checks stand at the function's
// entry, at each loop's head, before bulk operations, and wherever a path would grow too long.
import { type Appended, call, check } from "./appended.ts";
import { leb, Reader, type Writer } from "./binary.ts";
import { OP, skipBlockType, skipImmediates, skipMisc } from "./opcodes.ts";

const CHECK_FUEL = 24;
/** Instructions on any path between two checks of one function. */
const DISTANCE_MAX = 96;
/** The weight of an instruction that calls into the engine. */
const SLOW_DISTANCE = 32;

interface Block {
  readonly isLoop: boolean;
  readonly entryDistance: number;
  /** The longest distance with which a path reaches the block's end. */
  exitDistance: number;
}

export class FunctionRewriter {
  readonly #code: Reader;
  readonly #out: Writer;
  readonly #appended: Appended;
  readonly #blocks: Block[] = [{ isLoop: false, entryDistance: 0, exitDistance: 0 }];
  #copied = 0;
  /** Instructions since the last check, on the longest path to the current one. */
  #distance = 0;

  constructor(body: Uint8Array, out: Writer, appended: Appended) {
    this.#code = new Reader(body);
    this.#out = out;
    this.#appended = appended;
    let locals = 0;
    for (let groups = this.#code.number(); groups > 0; groups--) {
      locals += this.#code.number();
      this.#code.valueType();
    }
    this.#check(CHECK_FUEL + locals);
  }

  /** Rewrites about `bytes` more. Returns true when the function is complete. */
  advance(bytes: number): boolean {
    const code = this.#code;
    const end = Math.min(code.bytes.length, code.at + bytes);
    while (code.at < end) {
      if (this.#distance >= DISTANCE_MAX) this.#check(this.#distance);
      this.#instruction(code);
    }
    this.#insert(code.at, []);
    return code.isAtEnd;
  }

  #instruction(code: Reader): void {
    const start = code.at;
    const opcode = code.byte();
    switch (opcode) {
      case OP.block:
      case OP.loop:
      case OP.if:
        skipBlockType(code);
        this.#enter(opcode);
        break;
      case OP.else:
        this.#branch(0);
        this.#distance = (this.#blocks.at(-1) as Block).entryDistance;
        break;
      case OP.end:
        this.#distance = Math.max(this.#distance, (this.#blocks.pop() as Block).exitDistance);
        break;
      case OP.br:
      case OP.brIf:
      case OP.brTable:
        this.#distance++;
        for (let more = opcode === OP.brTable ? code.number() : 0; more >= 0; more--)
          this.#branch(code.number());
        if (opcode !== OP.brIf) this.#distance = 0;
        break;
      case OP.memoryGrow:
        code.number();
        this.#insert(start, call(this.#appended, "grow"));
        this.#copied = code.at;
        break;
      case OP.miscPrefix: {
        const bulk = skipMisc(code);
        if (bulk !== undefined) this.#insert(start, call(this.#appended, bulk));
        if (bulk === "copy" || bulk === "fill") this.#copied = code.at;
        this.#distance += SLOW_DISTANCE;
        break;
      }
      default:
        skipImmediates(opcode, code);
        this.#distance += weightOf(opcode);
    }
  }

  #enter(opcode: number): void {
    const entryDistance = this.#distance;
    const isLoop = opcode === OP.loop;
    this.#blocks.push({
      isLoop,
      entryDistance,
      exitDistance: opcode === OP.if ? entryDistance : 0,
    });
    if (isLoop) this.#check(CHECK_FUEL);
  }

  #branch(depth: number): void {
    const target = this.#blocks.at(-1 - depth) as Block;
    if (!target.isLoop) target.exitDistance = Math.max(target.exitDistance, this.#distance);
  }

  #check(fuel: number): void {
    this.#insert(this.#code.at, check(this.#appended, [OP.i32Const, ...leb(fuel)]));
    this.#distance = 0;
  }

  #insert(at: number, bytes: readonly number[]): void {
    this.#out.write(this.#code.bytes.subarray(this.#copied, at));
    this.#out.write(bytes);
    this.#copied = at;
  }
}

const weightOf = (opcode: number): number =>
  opcode === OP.tableGet || opcode === OP.tableSet || opcode === OP.refFunc ? SLOW_DISTANCE : 1;
