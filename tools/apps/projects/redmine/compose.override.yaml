services:
  web:
    x-meshswarm:
      http: {host: redmine.example.org, port: 3000, tls: self-signed}
