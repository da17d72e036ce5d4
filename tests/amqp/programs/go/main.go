// The patterns of test_tutorials.py, with amqp091-go. With `close` before the URL, it closes connections instead.
package main

import (
	"fmt"
	"os"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

type client struct{ *amqp.Channel }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// declare creates a durable queue, or an exclusive one if the name is empty.
func (c client) declare(name string) string {
	return must(c.QueueDeclare(name, name != "", false, name == "", false, nil)).Name
}

func (c client) send(exchange, key, body string) {
	check(c.Publish(exchange, key, false, false, amqp.Publishing{Body: []byte(body)}))
}

func (c client) listen(queue string) <-chan amqp.Delivery {
	return must(c.Consume(queue, "", false, false, false, false, nil))
}

func take(deliveries <-chan amqp.Delivery, count int) string {
	bodies := make([]string, count)
	for index := range bodies {
		delivery := <-deliveries
		check(delivery.Ack(false))
		bodies[index] = string(delivery.Body)
	}
	return strings.Join(bodies, " ")
}

func (c client) route(kind, pattern string, count int) {
	queue := c.declare("")
	check(c.ExchangeDeclare(kind, kind, false, false, false, false, nil))
	check(c.QueueBind(queue, pattern, kind, false, nil))

	for _, key := range []string{"a.x", "b.x", "a.y"} {
		c.send(kind, key, key)
	}
	fmt.Println(kind+":", take(c.listen(queue), count))
}

// closeConnections prints how many clean closes were reported as failures. The client reports one if the broker ends
// the socket before the caller of Close has seen the reply.
func closeConnections(url string, count int) {
	failures := 0
	for range count {
		connection := must(amqp.Dial(url))
		closed := connection.NotifyClose(make(chan *amqp.Error, 1))
		must(connection.Channel())

		if err := connection.Close(); err != nil || <-closed != nil {
			failures++
		}
	}
	fmt.Println(failures, "of", count, "failed")
}

func main() {
	if os.Args[1] == "close" {
		closeConnections(os.Args[2], 300)
		return
	}

	connection := must(amqp.Dial(os.Args[1]))
	c := client{must(connection.Channel())}

	c.send("", c.declare("go.hello"), "world")
	fmt.Println("hello:", take(c.listen("go.hello"), 1))

	first := c.listen(c.declare("go.work"))
	second := c.listen("go.work")
	for _, body := range "1234" {
		c.send("", "go.work", string(body))
	}
	fmt.Println("work:", take(first, 2), "|", take(second, 2))

	c.route("fanout", "", 3)
	c.route("direct", "b.x", 1)
	c.route("topic", "a.*", 2)

	requests := c.declare("")
	replies := c.declare("")
	check(c.Publish("", requests, false, false, amqp.Publishing{ReplyTo: replies, Body: []byte("ping")}))
	request := <-c.listen(requests)
	c.send("", request.ReplyTo, strings.ToUpper(string(request.Body)))
	fmt.Println("rpc:", take(c.listen(replies), 1))

	check(connection.Close())
}
