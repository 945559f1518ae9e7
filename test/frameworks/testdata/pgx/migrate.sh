{{code 3}}
