module example.invalid/palisade/lock-service/client-go/examples/gocron

go 1.27

require (
	example.invalid/palisade/lock-service/client-go v0.8.0
	github.com/go-co-op/gocron/v2 v2.23.2
)

require (
	github.com/google/uuid v1.6.0 // indirect
	github.com/jonboulle/clockwork v0.5.0 // indirect
	github.com/robfig/cron/v3 v3.0.1 // indirect
)

replace example.invalid/palisade/lock-service/client-go => ../../
