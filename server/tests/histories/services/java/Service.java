import static java.nio.charset.StandardCharsets.UTF_8;
import static java.nio.file.StandardOpenOption.APPEND;
import static java.nio.file.StandardOpenOption.CREATE;
import static java.nio.file.StandardOpenOption.SYNC;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerMethodDefinition;
import io.grpc.ServerServiceDefinition;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ServerCalls;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** The service of ../../libraries.go with grpc-java: java Service DIRECTORY SITUATION. */
final class Service {
  private static final long GRACE_MS = 300;
  private static final Metadata.Key<String> PATH =
      Metadata.Key.of("quorate-path", Metadata.ASCII_STRING_MARSHALLER);

  private interface Handler {
    String handle(Path file, String request) throws IOException, InterruptedException;
  }

  private static final class Text implements MethodDescriptor.Marshaller<String> {
    @Override
    public InputStream stream(String text) {
      return new ByteArrayInputStream(text.getBytes(UTF_8));
    }

    @Override
    public String parse(InputStream stream) {
      try {
        return new String(stream.readAllBytes(), UTF_8);
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }

  private static void hold(Path file, String point) throws IOException, InterruptedException {
    while (Files.exists(Path.of(file + point))) {
      Files.writeString(Path.of(file + ".held"), "");
      Thread.sleep(20);
    }
  }

  private static String append(Path file, String request) throws IOException, InterruptedException {
    int end = request.indexOf('\n') + 1;
    hold(file, ".before");
    Files.writeString(file, request.substring(0, end), CREATE, APPEND, SYNC);
    hold(file, ".after");
    return request.substring(end);
  }

  private static String get(Path file, String request) throws IOException {
    return Files.exists(file) ? Files.readString(file) : "";
  }

  private static ServerCalls.UnaryMethod<String, String> unary(Handler handler, Path file) {
    return (request, response) -> {
      try {
        response.onNext(handler.handle(file, request));
        response.onCompleted();
      } catch (IOException | InterruptedException error) {
        response.onError(error);
      }
    };
  }

  private static ServerMethodDefinition<String, String> method(
      Path directory, String name, Handler handler) {
    var descriptor =
        MethodDescriptor.newBuilder(new Text(), new Text())
            .setType(MethodDescriptor.MethodType.UNARY)
            .setFullMethodName("test.Lines/" + name)
            .build();
    return ServerMethodDefinition.create(
        descriptor,
        (call, metadata) -> {
          Path file = directory.resolve(metadata.get(PATH));
          return ServerCalls.asyncUnaryCall(unary(handler, file)).startCall(call, metadata);
        });
  }

  private static void stop(Server server, ExecutorService handlers, String situation) {
    try {
      if (!situation.equals("immediate")) {
        server.shutdown().awaitTermination(GRACE_MS, MILLISECONDS);
      }
      server.shutdownNow().awaitTermination(30, SECONDS);
      handlers.shutdown();
      handlers.awaitTermination(30, SECONDS);
    } catch (InterruptedException error) {
      Thread.currentThread().interrupt();
    }
  }

  public static void main(String[] arguments) throws IOException, InterruptedException {
    Path directory = Path.of(arguments[0]);
    String situation = arguments[1];
    ExecutorService handlers = Executors.newCachedThreadPool();
    var lines =
        ServerServiceDefinition.builder("test.Lines")
            .addMethod(method(directory, "Append", Service::append))
            .addMethod(method(directory, "Get", Service::get));
    var builder = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 5051));
    switch (situation) {
      // The builder has no limit for responses.
      case "size" -> builder.maxInboundMessageSize(64 << 10);
      case "age" ->
          builder.maxConnectionAge(2, SECONDS).maxConnectionAgeGrace(GRACE_MS, MILLISECONDS);
      case "concurrency" -> builder.maxConcurrentCallsPerConnection(2);
      default -> {}
    }
    Server server = builder.executor(handlers).addService(lines.build()).build().start();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(server, handlers, situation)));
    server.awaitTermination();
  }
}
