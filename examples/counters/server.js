// node server.js --listen HOST:PORT --data DIRECTORY
import { createHash } from "node:crypto";
import { parseArgs } from "node:util";
import * as grpc from "@grpc/grpc-js";
import { counters, snapshots } from "./protos.js";
import { Store } from "./store.js";

const PIECE_SIZE = 1 << 20;

const { listen, data } = parseArgs({ options: { listen: { type: "string" }, data: { type: "string" } } }).values;
if (!listen || !data) throw new Error("usage: node server.js --listen HOST:PORT --data DIRECTORY");
const store = new Store(data);

class Refusal extends Error {
  /**
   * @param {grpc.status} code
   * @param {string} message
   */
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

/** @param {unknown} error */
function statusOf(error) {
  return error instanceof Refusal ? error : { code: grpc.status.INTERNAL, details: String(error) };
}

/**
 * @template Request
 * @param {(request: Request, metadata: grpc.Metadata) => object} handle
 * @returns {grpc.handleUnaryCall<Request, object>}
 */
function unary(handle) {
  return (call, respond) => {
    try {
      respond(null, handle(call.request, call.metadata));
    } catch (error) {
      respond(statusOf(error));
    }
  };
}

/**
 * The metadata is percent-encoded, unlike the path in snapshot requests.
 * @param {grpc.Metadata} metadata
 */
function pathOf(metadata) {
  const [path] = metadata.get("quorate-path");
  if (!path) throw new Refusal(grpc.status.INVALID_ARGUMENT, "the metadata quorate-path is missing");
  return decodeURIComponent(String(path));
}

/**
 * A map keeps the order of insertion, so the same writes give the same bytes on all replicas.
 * @param {string} path
 * @returns {Map<string, string>}
 */
function load(path) {
  return new Map(JSON.parse(store.read(path).toString() || "[]"));
}

const server = new grpc.Server();

server.addService(counters, {
  Add: unary((/** @type {{name: string, amount: string}} */ { name, amount }, metadata) => {
    const path = pathOf(metadata);
    const values = load(path);
    const sum = BigInt(values.get(name) ?? 0) + BigInt(amount);
    if (sum !== BigInt.asIntN(64, sum)) throw new Refusal(grpc.status.OUT_OF_RANGE, "the sum does not fit in 64 bits");
    values.set(name, String(sum));
    store.write(path, Buffer.from(JSON.stringify([...values])));
    return { value: String(sum) };
  }),

  Get: unary((/** @type {{name: string}} */ { name }, metadata) => ({
    value: load(pathOf(metadata)).get(name) ?? "0",
  })),
});

server.addService(snapshots, {
  /** @param {grpc.ServerWritableStream<{path: string}, {data: Buffer}>} call */
  Export(call) {
    try {
      // Read completely before the first message, after which writes go on.
      const data = store.read(call.request.path);
      for (let at = 0; at < data.length; at += PIECE_SIZE) call.write({ data: data.subarray(at, at + PIECE_SIZE) });
      call.end();
    } catch (error) {
      call.emit("error", statusOf(error));
    }
  },

  /**
   * @param {grpc.ServerReadableStream<object, object>} call
   * @param {grpc.sendUnaryData<object>} respond
   */
  Import(call, respond) {
    /** @type {Buffer[]} */
    const pieces = [];
    /** @type {string | undefined} */
    let completed;
    call.on("data", (/** @type {{path: string, data: Buffer, isLast: boolean}} */ { path, data, isLast }) => {
      pieces.push(data);
      if (isLast) completed = path;
    });
    call.on("end", () => {
      try {
        // A stream that broke off ends too. And the sidecar sends an empty one, to see that this method exists.
        if (completed === undefined) throw new Refusal(grpc.status.ABORTED, "the import is incomplete");
        store.write(completed, Buffer.concat(pieces));
        respond(null, {});
      } catch (error) {
        respond(statusOf(error));
      }
    });
  },

  Remove: unary((/** @type {{path: string}} */ { path }) => {
    store.write(path, Buffer.alloc(0));
    return {};
  }),

  Digest: unary((/** @type {{path: string}} */ { path }) => ({
    digest: createHash("sha256").update(store.read(path)).digest(),
  })),
});

server.bindAsync(listen, grpc.ServerCredentials.createInsecure(), (error) => {
  if (error) throw error;
});
