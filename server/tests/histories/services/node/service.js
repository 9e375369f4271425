// The service of ../../libraries.go with grpc-js: node service.js DIRECTORY SITUATION

import { appendFileSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import grpc from "@grpc/grpc-js";

const [directory, situation] = process.argv.slice(2);
const GRACE_MS = 300;
/** @type {Record<string, grpc.ServerOptions>} */
const LIMITS = {
  size: { "grpc.max_receive_message_length": 64 << 10, "grpc.max_send_message_length": 16 << 10 },
  age: { "grpc.max_connection_age_ms": 2000, "grpc.max_connection_age_grace_ms": GRACE_MS },
  concurrency: { "grpc.max_concurrent_streams": 2 },
};

/** @param {grpc.Metadata} metadata */
const fileOf = (metadata) => join(directory, String(metadata.get("quorate-path")[0]));
/** @param {Buffer} bytes */
const raw = (bytes) => bytes;

/**
 * @param {string} file
 * @param {string} point
 */
async function hold(file, point) {
  while (existsSync(file + point)) {
    writeFileSync(`${file}.held`, "");
    await sleep(20);
  }
}

/** @type {grpc.handleUnaryCall<Buffer, Buffer>} */
const append = async ({ request, metadata }, respond) => {
  const file = fileOf(metadata);
  const end = request.indexOf("\n") + 1;
  await hold(file, ".before");
  appendFileSync(file, request.subarray(0, end), { flush: true });
  await hold(file, ".after");
  respond(null, request.subarray(end));
};

/** @type {grpc.handleUnaryCall<Buffer, Buffer>} */
const get = ({ metadata }, respond) => {
  const file = fileOf(metadata);
  respond(null, existsSync(file) ? readFileSync(file) : Buffer.alloc(0));
};

const server = new grpc.Server(LIMITS[situation]);
server.register("/test.Lines/Append", append, raw, raw, "unary");
server.register("/test.Lines/Get", get, raw, raw, "unary");
server.bindAsync("127.0.0.1:5051", grpc.ServerCredentials.createInsecure(), (error) => {
  if (error) throw error;
});
process.once("SIGTERM", () => {
  if (situation === "immediate") {
    server.forceShutdown();
    return;
  }
  const timer = setTimeout(() => server.forceShutdown(), GRACE_MS);
  server.tryShutdown(() => clearTimeout(timer));
});
