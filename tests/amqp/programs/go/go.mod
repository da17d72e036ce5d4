module tutorials

go 1.20

require github.com/rabbitmq/amqp091-go v1.10.0
