module example.invalid/palisade/lock-service/client-go/palisadeotel

go 1.27

require (
	example.invalid/palisade/lock-service/client-go v0.8.0
	go.opentelemetry.io/otel v1.1.0
	go.opentelemetry.io/otel/sdk v1.1.0
	go.opentelemetry.io/otel/trace v1.1.0
)

require golang.org/x/sys v0.0.0-20210423185535-09eb48e85fd7 // indirect

replace example.invalid/palisade/lock-service/client-go => ../
