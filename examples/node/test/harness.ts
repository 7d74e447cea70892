// Starts real brokers, workers and senders for the tests. The program leasemq must be in PATH.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { devNull, tmpdir } from "node:os";
import { join } from "node:path";

/** A running program whose output a test can wait for. */
export class Program {
  stdout = "";
  stderr = "";
  readonly child: ChildProcess;
  /** Resolves to the exit code, once all output has been read. */
  readonly exited: Promise<number | null>;
  readonly #changes = new EventEmitter();
  #hasExited = false;

  constructor([command = "", ...args]: string[], env: Record<string, string>) {
    const inherited = Object.entries(process.env).filter(([name]) => !/^(LEASEMQ|NODE_TEST)_/.test(name));
    this.child = spawn(command, args, { env: { ...Object.fromEntries(inherited), ...env } });
    for (const stream of ["stdout", "stderr"] as const) {
      this.child[stream]?.setEncoding("utf8").on("data", (text) => {
        this[stream] += text;
        this.#changes.emit("change");
      });
    }
    this.exited = once(this.child, "close").then(([code]) => {
      this.#hasExited = true;
      this.#changes.emit("change");
      return code;
    });
  }

  /** Waits until the program has printed a match of the pattern, and returns the match's first group. */
  async prints(pattern: RegExp): Promise<string> {
    for (;;) {
      const match = pattern.exec(this.stdout) ?? pattern.exec(this.stderr);
      if (match) return match[1] ?? "";
      assert.ok(!this.#hasExited, `the program has exited without printing ${pattern}:\n${this.stdout}${this.stderr}`);
      await once(this.#changes, "change");
    }
  }

  /** Waits for the exit code 0, and returns the standard output. */
  async succeeds(): Promise<string> {
    assert.equal(await this.exited, 0, this.stdout + this.stderr);
    return this.stdout;
  }
}

/** A broker on free loopback ports, and the programs that use it. */
export class Broker {
  directory = "";
  url = "";
  addr = "";
  readonly #programs: Program[] = [];

  async start(...flags: string[]): Promise<void> {
    this.directory = await mkdtemp(join(tmpdir(), "leasemq-"));
    const storage = ["--config", devNull, "--data", join(this.directory, "data"), "--io", "staged"];
    const ports = ["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"];
    const broker = this.run(["leasemq", "broker", ...storage, ...ports, ...flags]);
    this.addr = await broker.prints(/listening on (127\.0\.0\.1:\d+)\D/);
    this.url = await broker.prints(/API at (http:\/\/127\.0\.0\.1:\d+)\D/);
    // On a busy machine, a worker that lost its session would start its job again, and so change the output.
    await this.run(["leasemq", "group", "create", "shout", "--session-timeout", "5m"]).succeeds();
  }

  run(command: string[], env: Record<string, string> = {}): Program {
    const program = new Program(command, { LEASEMQ_ADDR: this.addr, LEASEMQ_API_URL: this.url, ...env });
    this.#programs.push(program);
    return program;
  }

  /** Starts a worker. Its process is not killed after a cancellation, so the handler has to stop by itself. */
  async work(...command: string[]): Promise<Program> {
    const flags = ["--persistent", "--kill-after", "1h", "--finish-within", "1s", "--close-grace", "0"];
    const worker = this.run(["leasemq", "work", ...flags, "--", ...command]);
    await worker.prints(/a process is ready/);
    return worker;
  }

  /** Kills the broker and all programs, and deletes the data. */
  async stop(): Promise<void> {
    for (const program of this.#programs) program.child.kill("SIGKILL");
    await Promise.allSettled(this.#programs.map((program) => program.exited));
    await rm(this.directory, { recursive: true, force: true });
  }
}
