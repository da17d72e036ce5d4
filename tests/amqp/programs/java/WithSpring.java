import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.CustomExchange;
import org.springframework.amqp.core.MessageListener;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;

/** The patterns of test_tutorials.py, with Spring AMQP. */
public class WithSpring {
  private final CachingConnectionFactory factory;
  private final RabbitAdmin admin;
  private final RabbitTemplate template;
  private final List<SimpleMessageListenerContainer> containers = new ArrayList<>();

  WithSpring(String url) {
    factory = new CachingConnectionFactory(URI.create(url));
    admin = new RabbitAdmin(factory);
    template = new RabbitTemplate(factory);
  }

  static void main(String[] arguments) throws InterruptedException {
    var program = new WithSpring(arguments[0]);
    try {
      program.run();
    } finally {
      program.containers.forEach(SimpleMessageListenerContainer::stop);
      program.template.stop();
      program.factory.destroy();
    }
  }

  void run() throws InterruptedException {
    template.convertAndSend(admin.declareQueue(new Queue("spring.hello")), "world");
    IO.println("hello: " + template.receiveAndConvert("spring.hello", 30_000));

    var first = listen(admin.declareQueue(new Queue("spring.work")));
    var second = listen("spring.work");
    List.of("1", "2", "3", "4").forEach(body -> template.convertAndSend("spring.work", body));
    IO.println("work: " + take(first, 2) + " | " + take(second, 2));

    route("fanout", "", 3);
    route("direct", "b.x", 1);
    route("topic", "a.*", 2);

    var requests = admin.declareQueue(new AnonymousQueue());
    start(requests, request -> {
      var replyTo = request.getMessageProperties().getReplyTo();
      template.convertAndSend("", replyTo, new String(request.getBody()).toUpperCase(), reply -> {
        reply.getMessageProperties().setCorrelationId(request.getMessageProperties().getCorrelationId());
        return reply;
      });
    });
    IO.println("rpc: " + template.convertSendAndReceive(requests, "ping"));
  }

  void route(String kind, String pattern, int count) throws InterruptedException {
    var queue = new AnonymousQueue();
    var exchange = new CustomExchange(kind, kind, false, false);
    admin.declareQueue(queue);
    admin.declareExchange(exchange);
    admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with(pattern).noargs());

    List.of("a.x", "b.x", "a.y").forEach(key -> template.convertAndSend(kind, key, key));
    IO.println(kind + ": " + take(listen(queue.getName()), count));
  }

  BlockingQueue<String> listen(String queue) {
    var bodies = new LinkedBlockingQueue<String>();
    start(queue, message -> bodies.add(new String(message.getBody())));
    return bodies;
  }

  void start(String queue, MessageListener listener) {
    var container = new SimpleMessageListenerContainer(factory);
    container.setQueueNames(queue);
    container.setMessageListener(listener);
    container.start();
    containers.add(container);
  }

  static String take(BlockingQueue<String> bodies, int count) throws InterruptedException {
    var taken = new ArrayList<String>();
    while (taken.size() < count) {
      taken.add(bodies.take());
    }
    return String.join(" ", taken);
  }
}
