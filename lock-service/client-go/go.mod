module example.invalid/palisade/lock-service/client-go

go 1.27
